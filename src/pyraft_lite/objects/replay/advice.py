"""The next steps in the errors of ``check_replay``, whose caller tests a version instead of recovering data."""

USE_GATE = (
    "if this version changes a rule on purpose, put the change behind a version gate: "
    "see docs/classes/upgrades.md#change-a-command"
)

START_LATER = "pass restore= with a later backup, or since= with a later base that raftadmin FILE check lists"
