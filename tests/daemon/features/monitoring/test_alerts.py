"""Tests that each incident gets one message, and its end another."""

from coterie.cluster.incidents import Incident
from coterie.features.monitoring.notifications.alerts import CHECK_INTERVAL_S, AlertTracker
from coterie.formats.findings import group_findings

DOWN = Incident("down", "peer", "office is down", "it takes no jobs", "start it")


class Target:
    def __init__(self, *repositories: str) -> None:
        self.problems = {}
        self.incidents = []
        self.notes = {"since": "1"}
        self.now = 0.0
        self.tracker = AlertTracker(lambda: self.problems, repositories, lambda: self.incidents)

    def wait(self, seconds: float) -> list:
        """Return the messages that are sent in this time."""
        messages = []
        for _ in range(int(seconds / CHECK_INTERVAL_S)):
            self.now += CHECK_INTERVAL_S
            self.tracker.check(self.notes, self.now)
            self.notes |= self.tracker.extend_sent(self.notes)
            for alert in self.tracker.list_due(self.notes):
                messages.append(alert)
                self.notes = {key: text for key, text in (self.notes | alert.notes).items() if text}
        return messages


def reject(name: str, machine: str = "office") -> str:
    return f"on {machine}: GET https://forge.test/api/v1/repos/acme/{name}: 401 invalid token; replace it"


def test_an_alert_is_sent_once_if_its_problem_lasts() -> None:
    target = Target("github.com/acme/*")
    target.problems = {("github.com/acme/app", "outage"): "401", ("github.com/other/app", "outage"): "500"}
    assert target.wait(120) == []
    [alert] = target.wait(3600)
    assert alert.lines[0] == "github.com/acme/app: 401"
    target.problems = {}
    [recovery] = target.wait(3600)
    assert "github.com/acme/app" in recovery.lines[0]
    assert target.notes == {"since": "1"}


def test_an_outage_that_spreads_changes_and_ends_gradually_is_one_incident() -> None:
    target = Target()
    messages = []
    for name in "abc":
        target.problems[name, "outage"] = reject(name)
        messages += target.wait(100)
    target.problems = dict.fromkeys(target.problems, "cannot reach the forge")
    while target.problems:
        messages += target.wait(300)
        target.problems.popitem()
    assert [alert.kind for alert in messages] == ["repositories"]
    assert [alert.kind for alert in target.wait(300)] == ["recovered"]


def test_a_server_is_reported_after_five_minutes_and_a_brief_return_is_no_recovery() -> None:
    target = Target()
    target.incidents = [DOWN]
    assert target.wait(300) == []
    assert [alert.title for alert in target.wait(15)] == ["office is down"]
    target.incidents = []
    assert target.wait(15) == []
    target.incidents = [DOWN]
    assert target.wait(3600) == []
    target.incidents = []
    assert [alert.title for alert in target.wait(60)] == ["Resolved: office is down"]


def test_a_machine_that_wakes_up_does_not_count_its_own_sleep() -> None:
    target = Target()
    target.incidents = [DOWN]
    target.wait(15)
    target.now += 8 * 3600
    assert target.wait(60) == []


def test_one_rejected_token_is_one_finding() -> None:
    findings = [(name, reject(name, machine)) for name in "abc" for machine in ("office", "spare")]
    findings.append(("a", "on spare: cannot report statuses: POST https://forge.test/x/statuses/1: 401 invalid tok"))
    findings.append(("d", reject("d").replace("forge.test", "other.test")))
    first, second = group_findings(findings)
    assert first == f"a, b and c: {reject('a', 'office and spare')}"
    assert second.startswith("d: on office: ")
