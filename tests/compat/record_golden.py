"""Records the golden bytes of a release for ``record.py``."""

import json

import msgspec

from pyraft_lite.objects import messages
from pyraft_lite.objects.codec.calls.encoder import CallEncoder
from pyraft_lite.objects.compat.entries import Announcement, to_announcement
from tests.compat.golden import COMMITS, Player, Step, path_of, read_logs
from tests.compat.ledger import Payment

encode = msgspec.msgpack.encode

FORMATS = "legacy", "compatible", "exact"
VERSIONS = 1, 2, 4
SWITCHES = {2: "(rules 2)", 4: "(cluster version 4)"}
HOUR, DAY, MIB = 3600, 24 * 3600, 2**20


def head_of(form, count):
    if form == "legacy":
        return bytes([0x90 + count])
    return (b"\x81\xa0" if form == "exact" else b"") + b"\xdd" + count.to_bytes(4, "big")


def plain(form, *values):
    """Returns arguments that no client has checked."""
    return head_of(form, len(values)) + b"".join(map(encode, values))


class Log:
    """Writes entries with the messages of the release, and records what its state machine makes of them."""

    def __init__(self, version):
        self.player, self.steps = Player(), []
        self.index, self.time, self.version = 0, 1_800_000_000.5, 1
        self.opened, self.numbers = {}, {}
        if version > 1:
            self.switch(version)

    def step(self, name, action, *inputs):
        assert all(each.name != name for each in self.steps), name
        self.steps.append(Step(name, action, inputs, self.player.play(action, inputs)))

    def apply(self, name, entry, wait=1):
        self.index, self.time = self.index + 1, self.time + wait
        self.step(name, "apply", self.index, self.time, (entry if isinstance(entry, bytes) else encode(entry)).hex())

    def snapshot(self, name):
        self.step(f"snapshot {name}", "snapshot")
        if self.version == 4:
            self.step(f"digests {name}", "digests", 50_000)

    def open(self, name, session):
        self.apply(name, messages.Command(session))
        self.opened[session] = self.index

    def switch(self, version):
        self.open(f"open for the switch to {version}", 100 + version)
        self.apply(f"switch to {version}", messages.Command(100 + version, 1, 1, SWITCHES[version]))
        self.version = version

    def arguments(self, form, method, values):
        if form == "exact":
            schema = self.player.machine.methods[method].arguments.schema
            return head_of(form, len(values)) + b"".join(CallEncoder(schema).encode(values))
        return plain(form, *values)

    def command(self, session, method, *values, form="legacy", confirm=True):
        """Returns the next command of a session."""
        number = self.numbers[session] = self.numbers.get(session, 0) + 1
        fields = session, number, number if confirm else 1, method, msgspec.Raw(self.arguments(form, method, values))
        return messages.SessionCommand(*fields, self.opened[session]) if self.version > 1 else messages.Command(*fields)

    def keyed(self, key, method, *values, session=0, json_fingerprint=0):
        arguments = self.arguments("exact", method, values)
        fields = msgspec.structs.astuple(self.command(session, method, *values, form="exact")) if session else ()
        return messages.KeyedCommand(
            *(fields or (0, 0, 0, method, msgspec.Raw(arguments))),
            key=key and messages.digest_of_key(key),
            fingerprint=self.player.machine.methods[method].fingerprint(arguments),
            json_fingerprint=json_fingerprint,
        )

    def member(self, node):
        commands = {name: each for name, each in self.player.machine.methods.items() if name in ("add", "book")}
        counts = {name: each.parameters for name, each in commands.items()}
        return messages.Member(node, 4, counts, {name: each.shape for name, each in commands.items()})


def sessions(log):
    log.snapshot("at the start")
    log.apply("command before open", messages.Command(7, 1, 1, "tick"))
    log.open("open", 7)
    log.apply("retry of open", messages.Command(7))
    log.apply("first", first := log.command(7, "add", "a", 5))
    log.apply("unconfirmed", second := log.command(7, "book", Payment("a"), confirm=False))
    log.snapshot("with two responses")
    log.apply("retry", first)
    log.apply("confirm", third := log.command(7, "tick"), wait=-10)  # The clock of the log must not go back.
    log.apply("late retry", second)
    log.open("open a second session", 8)
    if log.version > 1:
        log.apply("wrong opening index", msgspec.structs.replace(third, opened=99))
        log.apply("no opening index", messages.Command(7, 3, 3, "tick"))
        log.apply("end with a wrong opening index", messages.End(8, 99))
        log.apply("before end", last := log.command(8, "add", "b"))
        log.apply("end", messages.End(8, log.opened[8]))
        log.apply("retry of end", messages.End(8, log.opened[8]))
        log.open("late retry of open", 8)
        log.apply("retry after end", last)
    log.apply("touch", third, wait=20)
    log.snapshot("before expiry")
    log.apply("retry at the timeout", third, wait=HOUR)
    log.apply("retry after expiry", third, wait=HOUR + 1)
    log.open("open after expiry", 7)
    log.apply("retry in the new session", third)
    log.snapshot("after expiry")


def large_responses(log):
    log.open("open", 7)
    commands = [log.command(7, "dump", size, confirm=False) for size in (6 * MIB, 10 * MIB - 100, 100)]
    for at, each in enumerate(commands):
        log.apply(f"dump {at}", each)
        log.apply(f"retry of dump 0 after dump {at}", commands[0])
    log.apply("retry of the last dump", commands[-1])
    log.snapshot("at the end")


def members(log):
    log.apply("announcement without a version", Announcement("a", {"add": 2}))
    log.apply("announcement of 0.11", Announcement("b", {"add": 2, "(rules)": 3}))
    for name, period in ("timer", 60_000), ("timer in the same period", 60_000), ("next timer", 120_000):
        log.apply(name, messages.Command(0, period, 0, "tick"))
    log.apply("announcement of 0.12", to_announcement(log.member("c")))
    log.snapshot("with members")
    log.apply("second announcement", Announcement("a", {"add": 2, "tick": 0}))
    log.apply("late timer", messages.Command(0, 60_000, 0, "tick"))
    log.snapshot("at the end")


def calls(log):
    log.open("open", 7)
    for form in FORMATS if log.version == 4 else FORMATS[:2]:
        for name, (method, *values) in {
            "scalar": ("add", "a", 5),
            "default": ("add", "a"),
            "record": ("book", Payment("a", 2)),
            "nested": ("add_twice", "a"),
            **{how: ("misbehave", how) for how in ("huge detail", "no details", "wrong result", "unencodable result")},
            "exception": ("add", "b", -3),
        }.items():
            log.apply(f"{form} {name}", last := log.command(7, method, *values, form=form))
        log.apply(f"{form} retry of exception", last)
    log.snapshot("after commands")
    for form in FORMATS:
        for name, (method, *values) in {
            "scalar": ("balance", "a"),
            "exception": ("balance", "nobody"),
            "records": ("first", 1),
            "no annotation": ("echo", {"a": (1, None)}),
        }.items():
            log.step(f"{form} query {name}", "query", method, log.arguments(form, method, values).hex())
    log.apply("before the position", log.command(7, "tick"))
    log.step("position", "query", "position", plain("compatible").hex())


def requests(log):
    nested = []
    for _ in range(101):
        nested = [nested]
    for form in FORMATS:
        for name, (method, arguments, is_command) in {
            "valid": ("add", plain(form, "a", 1), True),
            "unknown command": ("nothing", plain(form), True),
            "unknown query": ("nothing", plain(form), False),
            "command as a query": ("tick", plain(form), False),
            "too many": ("add", plain(form, "a", 1, 2), True),
            "too many for none": ("tick", plain(form, 1), True),
            "too few": ("add", plain(form), True),
            "wrong type": ("add", plain(form, "a", "b"), True),
            "wrong record": ("book", plain(form, {"account": 1}), True),
            "truncated": ("add", plain(form, "a", 1)[:-1], True),
            "long and truncated": ("add", plain(form, "a" * 101, 1)[:-1], True),
            "too deep": ("echo", plain(form, nested), False),
        }.items():
            log.step(f"{form} {name}", "check", method, arguments.hex(), is_command)
    log.step("no array", "check", "add", "c0", True)
    for method, *values in ("add", "a"), ("tick",), ("book", Payment("a", 2)), ("echo", [1]):
        log.step(f"arguments of {method}", "encode", method, plain("legacy", *values).hex())


def upgrade(log):
    """Goes through all cluster versions. Under each, it applies every kind of entry."""
    log.open("open", 7)
    log.apply("before the switches", old := log.command(7, "add", "a"))
    payment = plain("legacy", Payment("a"))
    for version in VERSIONS:
        if version > 1:
            log.switch(version)
            # Not in version 1, whose snapshots lose the shared reference, so that a restore changes later snapshots.
            log.apply(f"book in version {version}", messages.Command(7, 30 + version, 1, "book", msgspec.Raw(payment)))
        entries = {
            "retry from version 1": old,
            "untagged": encode([7, 10 + version, 1, "add", ["a", 1]]),
            "session command": messages.SessionCommand(7, 20 + version, 1, "tick"),
            "end": messages.End(9, 1),
            "timer": messages.Command(0, version, 0, "tick"),
            "garbage": b"\xc1",
            "unknown tag": encode([99]),
        }
        digests = bytes.fromhex(log.player.digests(50_000))
        entries |= {
            "keyed": log.keyed("k", "add", "k"),
            "member": log.member("a"),
            "check": messages.Check(50_000, 0),
            "logged digests": messages.Digests(log.index + len(entries) + 3, digests, 1),
            "overrule": messages.Overrule(1, "add"),
        }
        entries["digests with filled fields"] = messages.Digests(log.index, digests, 1, {"payments": 7})
        for name, entry in entries.items():
            log.apply(f"{name} in version {version}", entry)
        log.snapshot(f"in version {version}")
    log.apply("late switch to 2", messages.Command(7, 40, 40, SWITCHES[2]))
    log.apply("check that leaves the clock alone", messages.Check(1, None, is_urgent=True), wait=2 * HOUR)
    log.step("digests in slices", "digests", 100)
    log.snapshot("at the end")


def keys(log):
    log.open("open", 7)
    log.apply("first use", first := log.keyed("a", "add", "a", session=7))
    log.apply("retry in the session", first)
    log.apply("exception", failing := log.keyed("b", "add", "b", -1))
    log.apply("JSON call", log.keyed("c", "add", "c", 1, json_fingerprint=5))
    log.snapshot("with keys")
    log.apply("retry as a new command", log.keyed("a", "add", "a", session=7))
    log.apply("retry without a session", again := log.keyed("a", "add", "a"))
    log.apply("different arguments", log.keyed("a", "add", "a", 2))
    log.apply("retry of exception", failing)
    log.apply("retry of JSON call with different defaults", log.keyed("c", "add", "c", 2, json_fingerprint=5))
    log.apply("JSON call without a key", keyless := log.keyed(b"", "add", "d"))
    log.apply("second JSON call without a key", keyless)
    log.apply("large result", large := log.keyed("e", "dump", 4 * MIB))
    log.apply("retry of large result", large)
    log.apply("retry before expiry", again, wait=DAY - 100)
    log.apply("retry after expiry", again, wait=200)
    log.snapshot("after expiry")


def write_logs():
    """Returns the steps of each log, by the name of the log."""
    scripts = dict.fromkeys((sessions, large_responses, calls, members), VERSIONS)
    scripts |= {requests: VERSIONS[-1:], upgrade: [1], keys: [4]}
    logs = {}
    for script, starts in scripts.items():
        for version in starts:
            script(log := Log(version))
            logs[f"{script.__name__} {version}"] = log.steps
    return logs


def without_recorded(logs):
    """Returns the logs that no older release has recorded with the same bytes."""
    recorded = {json.dumps(steps) for commit in COMMITS[:-1] for steps in read_logs(commit).values()}
    return {name: steps for name, steps in logs.items() if json.dumps(steps) not in recorded}


def find_changes():
    """Returns the steps of older releases for which this one has a different output, with that output."""
    changes = {}
    for commit in COMMITS[:-1]:
        for name, steps in read_logs(commit).items():
            player = Player()
            outputs = [(each, player.play(each.action, each.inputs)) for each in steps]
            if rows := [(each.name, output) for each, output in outputs if output != each.output]:
                changes[f"{commit} {name}"] = rows
    return changes


def format_section(title, tables):
    """Returns a member of a JSON object, with one row per line."""
    bodies = {name: ",\n".join(map(json.dumps, rows)) for name, rows in tables.items()}
    return f'"{title}": {{\n' + ",\n".join(f'"{name}": [\n{body}\n]' for name, body in bodies.items()) + "\n}"


def record_golden():
    """Writes the file of the last commit in ``COMMITS``."""
    sections = {"logs": without_recorded(write_logs()), "changes": find_changes()}
    path_of(COMMITS[-1]).write_text("{" + ",\n".join(format_section(*each) for each in sections.items()) + "}\n")
