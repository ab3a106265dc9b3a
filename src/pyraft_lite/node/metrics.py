"""The metrics of a node for Prometheus. ``docs/metrics.md`` lists them."""

import asyncio
from collections.abc import Iterable, Iterator, Sequence
from itertools import accumulate
from typing import Any

from prometheus_client import CollectorRegistry, PlatformCollector, ProcessCollector
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.registry import Collector

from grpc_lite import system
from grpc_lite.server.interface import GrpcServer
from pyraft_lite.core.effects import LinkFault, RoleChanged
from pyraft_lite.node.services.cluster_status import findings_of
from pyraft_lite.node.services.verdict import LONGEST_SILENCE, is_rewrite
from pyraft_lite.runtime import Raft, State
from pyraft_lite.runtime.api import BUCKETS, Application
from pyraft_lite.runtime.guard import Outcome

_INTERVAL = 0.5
"""Seconds between two measurements of the event loop and of the peers' progress."""

_Family = type[GaugeMetricFamily | CounterMetricFamily]


class NodeMetrics(Collector):
    """Reads the metrics when Prometheus asks for them, so they cost next to nothing otherwise."""

    def __init__(self, raft: Raft, server: GrpcServer) -> None:
        self._raft = raft
        self._server = server
        self._lag = 0.0
        self._progress: dict[str, tuple[int, float]] = {}  # The last durable index of writing peers, and since when.
        self._leader = raft.leader.id
        self._leader_changes = 0
        self._stop_observing = raft.observe(self._count_leader_change)
        self._measure(system.monotonic())

    def registry(self) -> CollectorRegistry:
        """Returns a registry with these metrics and those of the process."""
        registry = CollectorRegistry()
        registry.register(self)
        ProcessCollector(registry=registry)
        PlatformCollector(registry=registry)
        return registry

    def close(self) -> None:
        self._measuring.cancel()
        self._stop_observing()

    def collect(self) -> Iterator[Metric]:
        raft, tls = self._raft, self._server.tls
        valid_from, expires_at = (tls.valid_from, tls.expires_at) if tls else (None, None)
        for name, text, value in (
            ("raft_term", "The term.", raft.term),
            ("raft_last_index", "The last entry of the log.", raft.last_index),
            ("raft_commit_index", "The last committed entry.", raft.commit_index),
            ("raft_applied_index", "The last entry that the state machine has applied.", raft.applied_index),
            ("raft_tolerated_failures", "On the leader: how many more voters may fail.", self._tolerated_failures()),
            ("raft_disk_full", "1 while the disk is too full for commands.", raft.disk_full),
            ("raft_disk_hangs", "1 while a write to the disk is unfinished for seconds.", raft.disk_hangs),
            ("raft_snapshot_timestamp_seconds", "When the node stored its latest snapshot.", raft.snapshot_time),
            ("raft_snapshot_failed", "1 from a failed snapshot until the next success.", bool(raft.snapshot_error)),
            ("tls_certificate_start_timestamp_seconds", "When the node's certificate became valid.", valid_from),
            ("tls_certificate_expiry_timestamp_seconds", "When the node's certificate expires.", expires_at),
            ("event_loop_lag_seconds", "How late the event loop ran a callback.", self._lag),
        ):
            yield GaugeMetricFamily(name, text, value)
        failures = "Failed TLS handshakes of clients."
        yield CounterMetricFamily("tls_failed_handshakes", failures, tls.failures.count if tls else 0)
        yield CounterMetricFamily("grpc_refused_clients", "Rejected clients.", self._server.refusals)

        for name, text, timing in (
            ("raft_commit_seconds", "On the leader: from the proposal of a command to its commit.", raft.commits),
            ("raft_write_seconds", "Writes of the log to the disk.", raft.writes),
            ("raft_apply_seconds", "Batches of entries in the state machine.", raft.applies),
        ):
            buckets = list(zip((*map(str, BUCKETS), "+Inf"), accumulate(timing.counts), strict=True))
            yield HistogramMetricFamily(name, text, buckets, timing.total)

        states = {state.name.lower(): state is raft.state for state in State}
        # With a 0 for each peer, since Prometheus shows an increase only after it has seen a first value.
        snapshots = dict.fromkeys(raft.lags, 0) | raft.snapshots_sent
        failed = {name: name in raft.snapshot_transfer_errors for name in raft.lags}
        gauge, counter, limits = GaugeMetricFamily, CounterMetricFamily, raft.limits
        for family, name, text, label, values in (
            (gauge, "raft_state", "1 for the role of this node, 0 for the others.", "state", states),
            (counter, "raft_elections_won", "Elections that this node has won.", "cause", raft.elections),
            (gauge, "raft_peer_silence_seconds", "Time since a peer answered.", "peer", raft.silences),
            (gauge, "raft_peer_lag_entries", "Entries that a peer lacks.", "peer", raft.lags),
            (counter, "raft_snapshots_sent", "Snapshots sent to a peer.", "peer", snapshots),
            (gauge, "raft_snapshot_transfer_failed", "1 until a peer has received a snapshot.", "peer", failed),
            (counter, "raft_reads", "Linearizable reads.", "kind", raft.reads),
            (gauge, "raft_operations", "Operations in flight.", "kind", {x.what: x.count for x in limits}),
            (gauge, "raft_operations_limit", "Limit of operations.", "kind", {x.what: x.most for x in limits}),
            (counter, "raft_refused_operations", "Rejected operations.", "kind", {x.what: x.refused for x in limits}),
        ):
            yield _labelled(family, name, text, [label], values.items())
        yield _labelled(counter, "grpc_calls", "Finished calls.", ["method", "code"], self._server.outcomes())
        others = [member.id for member in raft.configuration if member.id != raft.id]
        faults = ((peer, kind.value, raft.link_faults[peer, kind]) for peer in others for kind in LinkFault)
        yield _labelled(counter, "raft_link_faults", "Lasting failures despite heartbeats.", ["peer", "kind"], faults)
        if raft.application is not None:
            yield from _application_metrics(raft.application)
        yield from self._state_checks()
        text = "Deprecated: use raft_elections_won_total."  # Since 0.2.0.
        yield CounterMetricFamily("raft_leader_changes", text, self._leader_changes)

    def _count_leader_change(self, change: RoleChanged) -> None:
        if change.leader.id not in ("", self._leader):
            self._leader = change.leader.id
            self._leader_changes += 1

    def _state_checks(self) -> Iterator[Metric]:
        if (findings := findings_of(self._raft)) is None:
            return
        is_alone = findings.outcome == Outcome.EQUAL and len(self._raft.configuration.servers) == 1
        outcomes = ((each.value, each == (Outcome.NOT_COMPARED if is_alone else findings.outcome)) for each in Outcome)
        yield _labelled(GaugeMetricFamily, "raft_state_check", "1 for the last check's outcome.", ["outcome"], outcomes)
        yield CounterMetricFamily("raft_state_differences", "Differences of this node's state.", findings.count)
        is_rewritten = any(map(is_rewrite, findings.differences))
        yield GaugeMetricFamily("raft_state_rewritten", "1 if a replay has changed acknowledged data.", is_rewritten)
        text = "Time since the latest difference was found; 0 while it lasts."
        labels = ["member", "fields", "entries", "commands", "rollout"]
        ages = GaugeMetricFamily("raft_state_difference_age_seconds", text, labels=labels)
        # The latest of each kind, so that a rollout does not hide a difference from the alert.
        for each in {each.is_rollout: each for each in findings.differences if not is_rewrite(each)}.values():
            names = ", ".join(each.fields), f"{each.first} to {each.last}", ", ".join(each.commands)
            lasts = findings.outcome == Outcome.DIFFERENT and each == findings.differences[-1]
            age = 0 if lasts else max(system.unix_time() - each.time, 0)
            ages.add_metric([self._raft.id, *names, str(each.is_rollout).lower()], age)
        yield ages

    def _tolerated_failures(self) -> int | None:
        raft = self._raft
        if raft.state is not State.LEADER:
            return None
        now, voters = system.monotonic(), raft.configuration.voters
        silent = {name for name, silence in raft.silences.items() if silence > LONGEST_SILENCE}
        # A peer whose disk hangs still answers heartbeats. Unlike one on a slow link, it has received the entries.
        hung = {name for name, (_, since) in self._progress.items() if now - since > LONGEST_SILENCE}
        failed = {*silent, *hung, *raft.stalls, *raft.unusable_disks}
        if raft.disk_full or raft.disk_hangs:
            failed.add(raft.id)
        working = sum(voter.id not in failed for voter in voters)
        return working - len(voters) // 2 - 1

    def _measure(self, due: float) -> None:
        now = system.monotonic()
        self._lag = max(now - due, 0)
        stored = {name: (index, now) for name, index in self._raft.pending_writes.items()}
        for name, (index, since) in self._progress.items():
            if name in stored and stored[name][0] == index:
                stored[name] = index, since
        self._progress = stored
        self._measuring = asyncio.get_running_loop().call_later(_INTERVAL, self._measure, now + _INTERVAL)


def _labelled(family: _Family, name: str, text: str, labels: Sequence[str], rows: Iterable[Sequence[Any]]) -> Metric:
    """Returns a metric with a sample for each row. A row has a value for each label, followed by the number."""
    metric = family(name, text, labels=labels)
    for *values, number in rows:
        metric.add_metric(values, number)
    return metric


def _application_metrics(application: Application) -> Iterator[Metric]:
    info = [(application.name, application.version, 1)]
    yield _labelled(GaugeMetricFamily, "raft_application_info", "The replicated class.", ["name", "version"], info)
    for name, text, attribute in (
        ("raft_method_calls", "Runs of a command or query on this node.", "count"),
        ("raft_method_errors", "Runs that raised an exception.", "errors"),
        ("raft_method_seconds", "Time of all runs.", "seconds"),
    ):
        rows = ((method, calls.kind, getattr(calls, attribute)) for method, calls in application.calls.items())
        yield _labelled(CounterMetricFamily, name, text, ["method", "kind"], rows)
    busy, text = application.busy(), "How long the current call has run, if at least a second; otherwise 0."
    yield GaugeMetricFamily("raft_busy_seconds", text, busy.seconds if busy else 0)
    failing = ((task, 1) for task in application.failures.lasting())
    yield _labelled(
        GaugeMetricFamily, "raft_task_failing", "1 for background work that keeps failing.", ["task"], failing
    )
    usage, history = application.key_usage(), application.history()
    reach = max(system.unix_time() - history.since, 0) if history else 0
    for name, text, value in (
        ("raft_idempotency_keys", "Idempotency keys that the node keeps.", usage.keys),
        ("raft_idempotency_keys_limit", "Maximum number of idempotency keys.", usage.max_keys),
        ("raft_idempotency_bytes", "Memory of the idempotency keys and their responses.", usage.size),
        ("raft_idempotency_limit_bytes", "Memory beyond which the oldest responses are dropped.", usage.max_size),
        ("raft_history_seconds", "How far back the node's history reaches; 0 without one.", reach),
        ("raft_history_bytes", "Size of the node's history on disk.", history.size if history else 0),
    ):
        yield GaugeMetricFamily(name, text, value)
