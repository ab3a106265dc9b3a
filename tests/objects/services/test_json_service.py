"""JSON calls through gRPC and through raftadmin, on real nodes."""

import json
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from uuid import uuid4

import grpc
import pytest
from click.testing import CliRunner
from grpc import StatusCode

from pyraft_lite import idempotency_key
from pyraft_lite.admin import raftadmin
from pyraft_lite.objects.machine import idempotency
from pyraft_lite.pb import raft_calls_pb2 as pb
from pyraft_lite.pb.raft_calls_pb2_grpc import CallsStub
from pyraft_lite.testing import LocalCluster
from pyraft_lite.testing.processes import WAIT_TIMEOUT, free_ports
from tests.admin.test_entrance import from_outside
from tests.e2e.harness import Cluster
from tests.objects.services.json_theatre import Theatre
from tests.support.certificates import Authority
from tests.support.platforms import needs_linux


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    with LocalCluster(Theatre, tmp_path_factory.mktemp("nodes")) as cluster:
        yield cluster


@pytest.fixture
def cluster(nodes):
    """All nodes run, and know the leader."""
    for name, node in nodes.nodes.items():
        if not node.is_running:
            nodes.start(name)
    for node in nodes.nodes.values():
        assert admin(node.address, "call", "add").exit_code == 0
    return nodes


def admin(*arguments):
    return CliRunner().invoke(raftadmin.main, arguments, catch_exceptions=False)


def followers(cluster):
    return sorted(cluster.nodes.keys() - {cluster.leader()})


def call(channel, method, arguments="", key=""):
    """Returns the outcome, or the code and the details of the status."""
    text = arguments if isinstance(arguments, str) else json.dumps(arguments)
    try:
        return CallsStub(channel).Call(pb.CallRequest(method=method, arguments=text, idempotency_key=key), WAIT_TIMEOUT)
    except grpc.RpcError as error:
        return error.code(), error.details()


@pytest.fixture
def follower(cluster):
    with cluster.channel(followers(cluster)[0]) as channel:
        yield channel


def test_a_follower_forwards_results_and_exceptions(follower):
    assert call(follower, "book", {"seat": 1, "name": "Ada"}).result == '"Ada"'
    assert call(follower, "book", {"seat": 1}).raised == pb.Raised(type="SoldOut", message="Ada has booked seat 1")
    assert call(follower, "add", {"note": [0] * 20_000}).result == call(follower, "total").result


def test_rejected_calls_do_not_run(follower):
    before = call(follower, "total").result
    for method, arguments, reason in [
        ("book", {"seat": 0}, "invalid arguments of book: seat: Input should be greater than 0"),
        ("book", {"saet": 1}, "'saet' is unknown, 'seat' is missing: call book(seat: int, name: str = 'nobody')"),
        ("add", '{"note": 1, "note": 2}', "'note' occurs twice"),
        ("add", "[1]", "expected a JSON object"),
        ("add", "{", "line 1 column 2"),
        ("add", '{"note": "\\ud800"}', "surrogates"),
        ("add", '{"note": 1e99999999999999999999}', "invalid arguments of add"),
        ("add", '{"note": %s}' % ("[" * 120 + "]" * 120), "100 levels"),
        ("add", '{"note": %s}' % ("[" * 100_000 + "]" * 100_000), "100 levels"),
        ("plan", "", "JSON cannot express plan: the keys"),
    ]:
        for key in ("", "rejected"):
            code, details = call(follower, method, arguments, key)
            assert code is StatusCode.INVALID_ARGUMENT, details
            assert reason in details
    valid = "accept, add, book, guest, plan, total"
    assert call(follower, "bok") == (StatusCode.NOT_FOUND, f"Theatre has no method 'bok'; it has {valid}")
    assert call(follower, "total").result == before


def test_the_leader_validates_once_and_a_retry_gets_the_first_result(cluster, follower, tmp_path):
    (file := tmp_path / "offer").touch()
    arguments = {"offer": {"file": str(file)}}
    first = call(follower, "accept", arguments, "offer")
    assert first.result
    cluster.wait_until_equal()
    assert file.read_text() == f"{cluster.nodes[cluster.leader()].process.pid}\n"
    file.unlink()
    assert call(follower, "accept", json.dumps(arguments, indent=2), "offer") == first
    assert "the offer has expired" in call(follower, "accept", arguments, "new")[1]


def test_a_key_is_shared_with_python_clients_and_names_one_call(cluster, follower):
    with Theatre.connect(cluster.addresses) as theatre, idempotency_key("shared"):
        theatre.book(2)
    assert call(follower, "book", {"seat": 2}, "shared").result == '"nobody"'
    assert call(follower, "book", {"seat": 3}, "shared")[0] is StatusCode.ALREADY_EXISTS


def test_a_dropped_response_and_full_keys_are_told_apart(tmp_path, monkeypatch):
    monkeypatch.setattr(idempotency, "MAX_BYTES", idempotency.KEY_BYTES)
    address = f"127.0.0.1:{free_ports(1)[0]}"
    with Theatre.node(address, data=tmp_path, bootstrap=True) as theatre:
        first, second = (admin(address, "call", "add", "--idempotency_key=a") for _ in range(2))
        assert (first.stdout, second.exit_code) == ("1\n", 3)
        assert second.stderr == "add ran, but the nodes have dropped its result\n"
        with grpc.insecure_channel(address, options=[("grpc.enable_http_proxy", 0)]) as channel:
            assert call(channel, "add", key="b")[0] is StatusCode.RESOURCE_EXHAUSTED
        assert theatre.total() == 1
        assert "call it with --no_idempotency_key" in admin(address, "call", "add").stderr
        assert admin(address, "call", "add", "--no_idempotency_key").stdout == "2\n"
        assert [admin(address, "status", *flags).exit_code for flags in ([], ["--ignore_application"])] == [3, 0]


def test_a_watch_sends_changes_and_rejects_a_command(follower):
    stream = CallsStub(follower).Watch(pb.WatchRequest(method="guest", arguments='{"seat": 4}'), WAIT_TIMEOUT)
    first = next(stream)
    call(follower, "book", {"seat": 4, "name": "Bo"})
    second = next(stream)
    assert (first.outcome.result, second.outcome.result) == ("null", '"Bo"')
    assert second.index > first.index
    with pytest.raises(grpc.RpcError, match="only a query can be watched"):
        next(CallsStub(follower).Watch(pb.WatchRequest(method="add"), WAIT_TIMEOUT))


def test_methods_lists_signatures_and_schemas(cluster):
    lines = admin(cluster.addresses, "methods").stdout.splitlines()
    assert lines[:4] == [
        "command      accept(offer: Offer) -> UUID",
        "command      add(note: Any = None) -> int",
        "command      book(seat: int, name: str = 'nobody') -> str",
        "                 Books a seat.",
    ]
    assert lines[4] == "local query  guest(seat: int) -> str | None"
    assert "JSON cannot express plan" in lines[6]
    book = json.loads(admin(cluster.addresses, "methods", "--output", "json").stdout)["methods"][2]
    assert book["arguments_schema"]["properties"]["seat"] == {"type": "integer", "exclusiveMinimum": 0}


def test_call_prints_only_json_on_stdout(cluster):
    name = "é=\x1b[2J\x9b\x7f\U000e0001"
    booked = admin(cluster.addresses, "call", "book", "seat=5", f"name={name}")
    assert (json.loads(booked.stdout), booked.stderr, booked.exit_code) == (name, "", 0)
    assert booked.stdout.startswith('"é=')
    assert booked.stdout.rstrip("\n").isprintable()
    for arguments, code, reason in [
        (["book", "seat=5"], 3, "book raised SoldOut: é=\\x1b"),
        (["book", "seat=five"], 1, "seat: Input should be a valid integer"),
        (["book", "seat=6", "seat=7"], 1, "'seat' occurs twice"),
        (["book", "6"], 2, "write NAME=VALUE, with seat, name"),
        (["add", "note=[1,"], 2, "not valid JSON"),
        (["add", "--idempotency_key="], 2, "must not be empty"),
        (["bok"], 1, "it has accept, add, book"),
        (["plan"], 1, "JSON cannot express plan"),
    ]:
        failed = admin(cluster.addresses, "call", *arguments)
        assert (failed.stdout, failed.exit_code) == ("", code)
        assert reason in failed.stderr


def test_call_works_through_one_entrance(cluster):
    assert from_outside(cluster, "call", "book", "seat=8", "name=007") == '"007"\n0'


def test_call_retries_through_a_failover(cluster):
    before = int(admin(cluster.addresses, "call", "total").stdout)
    entrance = cluster.nodes[followers(cluster)[0]].address
    cluster.kill(cluster.leader())
    assert admin("--timeout=30", entrance, "call", "add").stdout == f"{before + 1}\n"


def test_only_a_call_with_a_key_may_be_retried_if_its_outcome_is_unknown(cluster):
    leader, others, key = cluster.leader(), followers(cluster), str(uuid4())
    with cluster.channel(others[0]) as channel, ThreadPoolExecutor() as threads:
        watch = CallsStub(channel).Watch(pb.WatchRequest(method="guest", arguments='{"seat": 9}'), WAIT_TIMEOUT)
        next(watch)
        cluster.pause(leader)
        try:
            attempts = [threads.submit(call, channel, *each) for each in [("add",), ("add", "", key), ("total",)]]
            codes = [each.result()[0] for each in attempts]
        finally:
            cluster.kill(leader)
        assert codes == [StatusCode.UNKNOWN, StatusCode.UNAVAILABLE, StatusCode.UNAVAILABLE]
        assert admin("--timeout=30", cluster.addresses, "call", "book", "seat=9").exit_code == 0
        assert next(watch).outcome.result == '"nobody"'


def add_without_a_quorum(cluster):
    """Returns the result of a call to a leader whose followers are paused. Checks its answers once it steps down."""
    leader, others = cluster.leader(), followers(cluster)
    address = cluster.nodes[leader].address
    for name in others:
        cluster.pause(name)
    try:
        unknown = admin("--timeout=1.5", address, "call", "add")
        with cluster.channel(leader) as channel:
            cluster.wait_for(lambda: call(channel, "total")[1] == "node is not the leader", "the leader steps down")
            assert call(channel, "add")[0] is StatusCode.UNAVAILABLE
            assert call(channel, "guest", {"seat": 99}).result == "null"
        assert admin("--timeout=0.5", address, "call", "add").exit_code == 1
    finally:
        for name in others:
            cluster.resume(name)
    return unknown


def test_without_a_quorum_call_prints_its_key_and_local_queries_work(cluster):
    before = int(admin(cluster.addresses, "call", "total").stdout)
    for _ in range(5):  # On a busy machine, the leader may step down before the call arrives, which then does not run.
        if (unknown := add_without_a_quorum(cluster)).exit_code != 1:
            break
        assert int(admin("--timeout=30", cluster.addresses, "call", "total").stdout) == before
    assert (unknown.stdout, unknown.exit_code) == ("", 4)
    advice = unknown.stderr.split()[-2:]
    for _ in range(2):
        assert admin("--timeout=30", cluster.addresses, "call", "add", *advice).stdout == f"{before + 1}\n"


def test_with_tls_a_client_of_the_application_may_call_a_follower(tmp_path):
    authority = Authority(tmp_path)

    def flags(*names):
        certificate, key = authority.issue(*names)
        return [f"--tls_cert={certificate}", f"--tls_key={key}", f"--tls_ca={authority.file}"]

    cluster, client = LocalCluster(Theatre, tmp_path, size=2), flags("client")
    cluster.flags = (*flags("node", "127.0.0.1"), "--tls_peer_names=node", "--tls_admin_names=admin")
    try:
        cluster.launch("a", "--bootstrap", "--heartbeat_timeout=500ms")
        cluster.launch("b", "--join", cluster.nodes["a"].address)
        assert admin("--timeout=30", *client, cluster.nodes["b"].address, "call", "add").stdout == "1\n"
        assert admin("--timeout=0.3", cluster.nodes["b"].address, "call", "add").exit_code == 1
    finally:
        cluster.__exit__()


def test_a_node_without_a_class_is_explained(tmp_path):
    with Cluster(tmp_path) as cluster:
        cluster.start("nodeA")
        for arguments in (["methods"], ["call", "add"]):
            assert "only nodes of a replicated class" in admin(cluster.nodes["nodeA"].address, *arguments).stderr


def test_a_class_without_pydantic_does_not_import_it():
    program = """
import sys
from examples.classes.jobs import JobQueue
from pyraft_lite.objects.methods import methods_of
from pyraft_lite.objects.services.json_methods import JsonMethod
reasons = {JsonMethod(JobQueue, each).description.unsupported for each in methods_of(JobQueue).values()}
print(reasons, "pydantic" in sys.modules)
"""
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "{''} False\n"


def test_a_validator_that_exits_rejects_only_its_call(follower):
    code, details = call(follower, "accept", {"offer": {"file": "exit"}})
    assert (code, "giving up" in details) == (grpc.StatusCode.INVALID_ARGUMENT, True)


def test_a_large_integer_with_a_decimal_point_is_not_rounded(follower):
    assert call(follower, "book", '{"seat": 9007199254740993.0}').result == '"nobody"'
    assert call(follower, "book", {"seat": 2**53 + 1}).raised.type == "SoldOut"


@needs_linux("/dev/full")
def test_a_result_that_cannot_be_written_is_not_reported_as_a_call_that_did_not_run(cluster):
    with open("/dev/full", "w") as full:
        command = [sys.executable, "-m", raftadmin.__name__, cluster.addresses, "call", "add"]
        done = subprocess.run(command, stdout=full, stderr=subprocess.PIPE, text=True, check=False)
    assert (done.returncode, done.stderr) == (3, "add ran, but its result cannot be written: No space left on device\n")


def test_nodes_warn_of_a_constraint_that_python_clients_bypass(cluster):
    warnings = [line for line in cluster.nodes["a"].log.read_text().splitlines() if "only JSON calls check" in line]
    assert warnings
    assert all("the constraint on seat of book" in line for line in warnings)
