"""``raftadmin TARGET status``: the members of a cluster as a table, and what to do about them."""

import asyncio
import shlex
import sys
from collections.abc import Iterator, Sequence
from contextlib import suppress
from datetime import datetime

import click
import grpc
from rich.console import Console
from rich.table import Column, Table

from grpc_lite.client.connection import GrpcConnection
from grpc_lite.status import CallError
from pyraft_lite.admin.comparison import compare, find_leader
from pyraft_lite.admin.entrance import Target
from pyraft_lite.admin.phrases import (
    ASK_ANOTHER,
    CANNOT_JOIN,
    CHECK_FIREWALL,
    GO_VERSION,
    IDLE_STEPS,
    IF_BLOCKED,
    NO_CLUSTER,
)
from pyraft_lite.admin.status_json import output_option, to_json
from pyraft_lite.clients.targets import endpoints_of, parse_target
from pyraft_lite.pb.private.raft_status_pb2 import ClusterRequest, ClusterResponse, Member
from pyraft_lite.pb.private.raft_status_pb2_grpc import RaftStatusStub
from pyraft_lite.program.logs import escape_control
from pyraft_lite.program.process import run_process
from pyraft_lite.program.security import flags_for

EXIT_CODES = {ClusterResponse.HEALTHY: 0, ClusterResponse.DEGRADED: 3, ClusterResponse.UNAVAILABLE: 4}
COLOURS = {ClusterResponse.HEALTHY: "green", ClusterResponse.DEGRADED: "yellow", ClusterResponse.UNAVAILABLE: "red"}
COLUMNS = ("id", "address", "role", "contact", "term", "applied", "lag", "disk", "version", "snapshot")

INTERVAL = 1.0
"""Seconds between two tables of ``--watch``."""

UNLIMITED = 100_000
"""Columns of a line in a pipe, so that other programs find each member in one line."""

LONGEST_WAIT = 4.0
"""Seconds that a node has to answer, unless ``--timeout`` is shorter. It asks the others for less than that."""

MAX_DIFFERENCES = 5
"""Differences below the table. The JSON has all."""

NO_SERVICE = "hashicorp/raft has no such command; ask a member that runs pyraft-lite"


@click.command("raftadmin TARGET status")
@click.option("--watch", is_flag=True, help="Print the table every second.")
@click.option(
    "--ignore_application",
    is_flag=True,
    help="Exit with 0 despite failing tasks and the limit of idempotency keys, so that you can deploy their fix.",
)
@output_option
@click.pass_obj
def status(target: Target, watch: bool, ignore_application: bool, output: str) -> None:
    """Prints the status of the cluster and the recommended next step.

    The exit code is 0 if the cluster is healthy, 3 if something needs attention, and 4 if it cannot accept writes.
    """
    sys.exit(run_process(show(target, watch, output == "json", ignore_application=ignore_application)))


async def show(target: Target, watch: bool, as_json: bool, *, ignore_application: bool = False) -> int:
    """Asks the nodes at ``target`` for the status of their cluster, and prints it. Returns the exit code."""
    while True:
        found = await ask_all(target)
        if watch:
            Console().clear()
        print_status(found, as_json)
        if not watch:
            if ignore_application and found.only_application_trouble:
                return 0
            return EXIT_CODES[found.health]
        await asyncio.sleep(INTERVAL)


def print_status(found: ClusterResponse, as_json: bool) -> None:
    """Prints a status as JSON, or as a table between the verdict and the notes on state checks."""
    if as_json:
        print(to_json(found), flush=True)  # At once, in a pipe, too.
        return
    console = Console(width=None if sys.stdout.isatty() else UNLIMITED, markup=False, highlight=False, emoji=False)
    rows = [dict(zip(COLUMNS, row(member), strict=False)) | _class_cells(member) for member in found.members]
    columns = [*COLUMNS, *(name for name in ("application", "history", "state") if any(cells[name] for cells in rows))]
    table = Table(*(Column(name, overflow="fold") for name in columns), box=None, pad_edge=False)
    for member, cells in zip(found.members, rows, strict=True):
        table.add_row(*(escape_control(cells.get(x, "")) for x in columns), style="red" if member.error else None)
    console.print(escape_control(found.verdict), style=COLOURS[found.health], soft_wrap=True)
    if found.members:
        console.print("", table, sep="\n")
    if notes := [*_notes(found.members)]:
        console.print("", *map(escape_control, notes), sep="\n", soft_wrap=True)


def _class_cells(member: Member) -> dict[str, str]:
    application = f"{member.node.application} {member.node.application_version}".strip()
    history = f"since {_clock(member.node.history.since)}" if member.node.HasField("history") else ""
    return {"application": application, "history": history, "state": member.comparison.outcome}


def _notes(members: Sequence[Member]) -> Iterator[str]:
    """Yields the reasons for the column "state", and the latest differences."""
    yield from (f"{x.id} is {x.comparison.outcome}: {x.comparison.reason}" for x in members if x.comparison.reason)
    differences = [(x.id, each) for x in members for each in x.node.findings.differences]
    differences.sort(key=lambda pair: -pair[1].time)
    for name, each in differences[:MAX_DIFFERENCES]:
        result = each.resolution or each.obstacle or "a repair is under way"
        yield f"{_clock(each.time)} {name}{' (during a rollout)' if each.is_rollout else ''}: {each.text}; {result}"
    if len(differences) > MAX_DIFFERENCES:
        yield f"and {len(differences) - MAX_DIFFERENCES} more in the last day: see --output json"


def _clock(time: float) -> str:
    return datetime.fromtimestamp(time).isoformat(" ", "seconds")


async def ask_all(target: Target) -> ClusterResponse:
    """Returns the most authoritative answer of the nodes at ``target``, and names those that are no members."""
    by_address = await asyncio.gather(*(ask(address, target) for address in parse_target(target.nodes)))
    answers = [answer for each in by_address for answer in each]
    found = max(answers, key=authority)
    if found.verdict.startswith(NO_CLUSTER) and (leader := find_leader(found.members)):
        found = max([found, *await ask(leader.address, target)], key=authority)
    compare(found.members)  # A node of 0.11 only relays the findings.
    if not found.verdict.startswith(NO_CLUSTER):
        for answer in answers:
            _mention_outsider(found, answer)
        arguments = shlex.join([*flags_for(target.tls), "--leader", target.nodes])
        found.verdict = found.verdict.replace("--leader TARGET", arguments)
    if len(answers) >= len(found.members):
        found.verdict = found.verdict.replace(ASK_ANOTHER, CHECK_FIREWALL)
    return found


def _mention_outsider(found: ClusterResponse, answer: ClusterResponse) -> None:
    """Extends the verdict if the source of ``answer`` is no member of the cluster that was ``found``."""
    ours, theirs = ({x.node.cluster_id for x in each.members} - {""} for each in (found, answer))
    step = answer.verdict.partition("; ")[2] if answer.verdict.startswith(NO_CLUSTER) else ""
    if ours and theirs and ours.isdisjoint(theirs):
        remark, needs_attention = f"belongs to a different cluster, {min(theirs)}", True
    elif answer.source and (step.startswith(CANNOT_JOIN) or all(each.id != answer.source for each in found.members)):
        remark = f"is not a member: {step}" if step else "is not a member"
        needs_attention = bool(step) and not step.startswith(IDLE_STEPS)
    else:
        return
    found.verdict += f"; the listed node {answer.source} {remark}"
    if needs_attention:
        found.ClearField("only_application_trouble")
    if needs_attention and found.health == ClusterResponse.HEALTHY:
        found.health, found.verdict = ClusterResponse.DEGRADED, found.verdict.replace("healthy", "degraded", 1)


async def ask(address: str, target: Target) -> list[ClusterResponse]:
    """Returns what each node at an address says about its cluster, or why it says nothing."""
    endpoints: list[str] = []
    with suppress(TimeoutError):
        async with asyncio.timeout(target.timeout):  # A lookup takes seconds if a name server is down.
            endpoints = await endpoints_of(address)
    wait = min(target.timeout, LONGEST_WAIT)
    answers = (_ask(GrpcConnection(address, target.tls, endpoint), wait) for endpoint in endpoints or [address])
    return (await asyncio.gather(*answers))[::-1]  # Of several failures, report that of IPv4: more machines have it.


async def _ask(node: GrpcConnection, timeout: float) -> ClusterResponse:
    try:
        with node:
            response: ClusterResponse = await RaftStatusStub(node).Cluster(ClusterRequest(), timeout=timeout)
    except CallError as error:
        is_go = error.code() is grpc.StatusCode.UNIMPLEMENTED
        is_silent = error.code() is grpc.StatusCode.DEADLINE_EXCEEDED
        reason = NO_SERVICE if is_go else f"{error}; {IF_BLOCKED}" if is_silent else error
        return ClusterResponse(health=ClusterResponse.UNAVAILABLE, verdict=f"no status from {node.address}: {reason}")
    return response


def authority(answer: ClusterResponse) -> tuple[bool, bool, int, int, bool]:
    """Ranks the answers of several nodes: first a cluster that works, then the view of a member, then the largest."""
    term = max((member.node.term for member in answer.members if member.node.role == "Leader"), default=0)
    works = term > 0 and answer.health != ClusterResponse.UNAVAILABLE
    is_member = bool(answer.members) and not answer.verdict.startswith(NO_CLUSTER)
    return works, is_member, len(answer.members), term, bool(answer.source)


def row(member: Member) -> list[str]:
    """Returns the texts of the columns."""
    node, silence = member.node, "" if member.silence < 0 else f"{member.silence:.1f} s"
    if member.error or not node.role:
        return [member.id, member.address, "Unreachable" if member.error else "", silence]
    role = node.role if member.suffrage == "Voter" else member.suffrage
    latency = "" if node.version == GO_VERSION else f"{node.disk_latency * 1000:.1f} ms"
    numbers = (node.term, node.applied_index, member.lag)
    taken = _clock(node.snapshot_time) if node.snapshot_time else ""
    snapshot = f"{taken or 'none'}; failed: {node.snapshot_error}" if node.snapshot_error else taken
    return [member.id, member.address, role, silence, *map(str, numbers), latency, node.version, snapshot]
