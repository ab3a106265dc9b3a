"""An operator finds a runbook for each alert, from the alert and from the table of runbooks."""

import re

from tests.docs.test_links import anchors
from tests.docs.walk_through import ROOT, read_with_classes


def test_each_alert_names_the_runbook_that_lists_it() -> None:
    rows = re.findall(r"^\| (.+?) \|.+\(#(.+)\) \|$", read_with_classes("docs/runbooks.md"), re.MULTILINE)
    listed = {(alert, anchor) for alerts, anchor in rows for alert in re.findall(r"`(Raft\w+)`", alerts)}
    _, *rules = (ROOT / "docs/monitoring/alerts.yml").read_text().split("- alert: ")
    assert rules
    named = {(rule.split()[0], anchor) for rule in rules for anchor in re.findall(r"runbook: runbooks\.md#(\S+)", rule)}
    assert {rule.split()[0] for rule in rules} == dict(named).keys() == dict(listed).keys()
    assert named <= listed
    assert {anchor for _, anchor in named} <= anchors((ROOT / "docs/runbooks.md").read_text())
