"""The runbook "Bad deploy" recovers every order of a shop whose three embedded nodes keep selling."""

import re
import shlex
import socket
import sys
import textwrap
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.docs.walk_through import BLOCK, COMMAND, ROOT, run
from tests.support.platforms import needs_linux

SHOP = """
from dataclasses import dataclass, field

from pyraft_lite import Replicated, command, query


@dataclass
class Order:
    item: str
    is_paid: bool


@dataclass
class Shop(Replicated):
    orders: dict[int, Order] = field(default_factory=dict)

    @command
    def buy(self, item: str, is_paid: bool) -> int:
        self.orders[self.log.index] = Order(item, is_paid)
        return self.log.index

    @command(every=1)
    def expire(self) -> None:
        self.orders = {key: order for key, order in self.orders.items() if order.is_paid}

    @query
    def paid(self) -> dict[int, Order]:
        return {key: order for key, order in self.orders.items() if order.is_paid}

"""

APPLICATION = """
import os, signal, sys, uuid
from pathlib import Path

from shop import Shop

signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
here, nodes = Path(__file__).parent, os.environ["NODES"]
with Shop.node(nodes.split(",")[int(sys.argv[1])], data=here / "data", peers=nodes, timeout=120) as shop:
    while not signal.sigtimedwait([signal.SIGTERM], 0.1):
        if Path("closed").exists():
            (here / "idle").touch()
            continue
        shop.buy("abandoned", False)
        item = uuid.uuid4().hex
        os.write(1, f"{shop.buy(item, True)} {item}\\n".encode())
        (here / "selling").touch()
"""

LIST_ORDERS = """
import os

from shop import Shop

with Shop.connect(os.environ["NODES"], timeout=120) as shop:
    for key, order in shop.paid().items():
        print(key, order.item)
"""

INCIDENT = """
await_file() {{ until [ -e $1 ]; do sleep 0.05; done; }}
start() {{
    mkdir -p node$1
    rm -f node$1/selling
    cp app.py shop.py node$1
    python node$1/app.py $1 >> acknowledged &
    pids[$1]=$!
}}
start_all() {{
    for n in 0 1 2; do start $n; done
    for n in 0 1 2; do await_file node$n/selling; done
}}
close_shop() {{
    rm -f node?/idle
    touch closed
    for n in 0 1 2; do await_file node$n/idle; done
}}
deploy() {{
    cp $1 shop.py
    for n in 0 1 2; do
        kill ${{pids[$n]}}
        wait ${{pids[$n]}}
        start $n
        await_file node$n/selling
        [ $1 = bad.py ] || {gate}
    done
}}
lose_new_order() {{
    rm node0/selling; await_file node0/selling
    order=$(tail -1 acknowledged)
    while python list_orders.py > live; grep -qx "$order" live; do sleep 0.1; done
}}

export PYTHONDONTWRITEBYTECODE= PYTHONPYCACHEPREFIX=$PWD/bytecode # Otherwise, each process may compile the library.
cp good.py shop.py
start_all
export SINCE=$(date -u +%FT%T.%6NZ)
deploy bad.py
{export}
lose_new_order # Only the second export has this one.
deploy good.py
for signal in TERM KILL; do
    close_shop # Every call gets its response, so that the orders can be compared exactly.
    kill -$signal ${{pids[@]}}
    wait ${{pids[@]}} || [ $signal = KILL ]
    rm closed
    start_all
done
{export_again}
python replay.py
deploy with_repair.py
python list_orders.py > before_repair
python repair.py
close_shop
python list_orders.py > after_repair
until raftadmin $NODES status; do sleep 0.1; done
raftadmin $NODES verify
"""


def runbook_blocks(page: str = "docs/classes/runbooks.md", heading: str = "## Bad deploy") -> list[str]:
    """Returns the code blocks of the runbook in order, without the shell's prompts."""
    (section,) = re.findall(rf"^{heading}\n(.*?)^##", (ROOT / page).read_text(), re.M | re.S)
    return [COMMAND.sub(r"\1", block) for _, block in BLOCK.findall(section)]


def reserve_address(stack: ExitStack) -> str:
    """Returns a free address, whose port no other test gets while its node restarts."""
    held = stack.enter_context(socket.socket())
    held.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    held.bind(("127.0.0.1", 0))
    return f"127.0.0.1:{held.getsockname()[1]}"


@needs_linux("sigtimedwait")
@pytest.mark.timeout(540)
def test_runbook_recovers_every_acknowledged_order_with_its_id(tmp_path: Path) -> None:
    export, gate, export_again, replay, put_back, repair = runbook_blocks()
    files = {
        "good.py": SHOP,
        "bad.py": SHOP.replace("if order.is_paid", "if not order.is_paid", 1),
        "with_repair.py": SHOP + textwrap.indent(put_back, "    "),
        "app.py": APPLICATION,
        "list_orders.py": LIST_ORDERS,
        "replay.py": replay,
        "repair.py": repair,
    }
    for name, text in files.items():
        (tmp_path / name).write_text(text)

    with ExitStack() as stack:
        nodes = ",".join(reserve_address(stack) for _ in range(3))
        environment = f'export NODES={nodes} PATH={shlex.quote(str(Path(sys.executable).parent))}:"$PATH"'
        incident = INCIDENT.format(export=export, gate=gate, export_again=export_again)
        output, _ = run([environment, incident], tmp_path, timeout=480)

    acknowledged, before, after = (
        (tmp_path / name).read_text().splitlines() for name in ("acknowledged", "before_repair", "after_repair")
    )
    assert acknowledged[0] not in before
    assert sorted(after) == sorted(acknowledged)
    assert "first difference: the field orders differs" in output
    assert "outcomes: 0 changed" in output
    assert "missing: 0\n" in output
