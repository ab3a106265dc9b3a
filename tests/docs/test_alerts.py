"""An operator finds a runbook for each alert, from the alert and from the table of runbooks."""

import re

from tests.docs.walk_through import ROOT


def test_each_alert_names_the_runbook_that_lists_it() -> None:
    rows = re.findall(r"^\| (.+?) \|.+\((#.+)\) \|$", (ROOT / "docs/runbooks.md").read_text(), re.MULTILINE)
    listed = {alert: [anchor] for alerts, anchor in rows for alert in re.findall(r"`(Raft\w+)`", alerts)}
    _, *rules = (ROOT / "docs/monitoring/alerts.yml").read_text().split("- alert: ")
    assert rules
    assert {rule.split()[0]: re.findall(r"runbook: runbooks\.md(\S+)", rule) for rule in rules} == listed
