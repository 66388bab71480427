"""Tests which runs people hear of: those that end otherwise than the one before."""

from dataclasses import replace

from coterie.monitoring.notifications.result_changes import NotificationFilter, ResultChangeTracker, is_already_notified
from coterie_protocols.clock.ops import Note, Rerun, RunFacts
from protocols.building import Pen, cancel, claim, done, run_of, submit
from support.peer_harness import PeerHarness

MAIN = RunFacts("github.com/acme/app", "refs/heads/main", workflow="ci.yml")
TOPIC = "notify x"


class History:
    """Runs of a coterie, written one after the other. Each ends as a test says, at its number in seconds."""

    def __init__(self):
        self.pen, self.names = Pen(), {}

    def begin(self, name, **submission):
        self.names[name] = run_of(self.pen.write(1, replace(submit(), **{"facts": MAIN, **submission})))
        return self.names[name]

    def end(self, name, status, at_ms=1_000):
        run = self.names[name]
        self.pen.write(1, done(run, self.pen.write(1, claim(run)), status), time_ms=at_ms)

    def ran(self, name, status, at_ms=1_000, **submission):
        self.begin(name, **submission)
        self.end(name, status, at_ms)

    def told(self, since_ms=0):
        """Lists the changes that are still to be told, by the names of the runs."""
        replica = PeerHarness(self.pen).replica
        changes = ResultChangeTracker(replica.runs, replica.coterie.get_notes(TOPIC), since_ms).find_missed()
        by_run = {run: name for name, run in self.names.items()}
        return [(by_run[change.run], change.result) for change in changes]


def test_a_failure_is_told_once_and_so_is_its_end():
    history = History()
    for number, status in enumerate(("success", "failure", "failure", "success", "success", "failure")):
        history.ran(number, status, 1_000 * number)
    assert history.told() == [(1, "failed"), (3, "fixed"), (5, "failed")]


def test_the_first_run_of_a_workflow_is_news_if_it_fails():
    history = History()
    history.ran("good", "success")
    history.ran("bad", "failure", event="schedule")
    assert history.told() == [("bad", "failed")]


def test_each_workflow_branch_and_kind_of_event_stands_for_itself():
    history = History()
    history.ran("main", "failure")
    history.ran("branch", "success", facts=replace(MAIN, ref="refs/heads/next"))
    history.ran("nightly", "failure", event="schedule")
    history.ran("deploy", "failure", facts=replace(MAIN, workflow="deploy.yml"))
    history.ran("again", "failure", workflow="CI, now by another title")
    assert [name for name, _ in history.told()] == ["main", "nightly", "deploy"]


def test_cancelled_runs_and_tasks_for_workers_are_no_news():
    history = History()
    history.pen.write(1, cancel(history.begin("cancelled")))
    history.begin("runs")
    assert history.told() == []


def test_a_run_that_a_newer_one_has_overtaken_is_no_news():
    history = History()
    history.begin("slow")
    history.ran("quick", "success", 1_000)
    history.end("slow", "failure", 2_000)
    assert history.told() == []


def test_a_rerun_that_succeeds_fixes_what_failed():
    history = History()
    history.ran("first", "failure", 1_000)
    history.ran("second", "success", 2_000, rerun=Rerun(history.names["first"], 2))
    assert history.told() == [("first", "failed"), ("second", "fixed")]


def test_what_ended_before_the_target_was_named_is_no_news():
    history = History()
    history.ran("old", "failure", 1_000)
    history.ran("new", "failure", 9_000, event="schedule")
    assert history.told(since_ms=5_000) == [("new", "failed")]


def test_a_successor_goes_on_from_the_notes():
    history = History()
    history.ran("failed", "failure", 1_000)
    replica = PeerHarness(history.pen).replica
    (change,) = ResultChangeTracker(replica.runs, {}, 0).find_missed()
    history.pen.write(1, Note(TOPIC, {change.subject.key: change.note}))
    assert history.told() == []
    history.ran("still", "failure", 2_000)
    assert history.told() == []
    history.ran("fixed", "success", 3_000)
    assert history.told() == [("fixed", "fixed")]


def test_notes_that_come_from_another_part_of_the_network_spare_a_repetition():
    history = History()
    history.ran("failed", "failure", 1_000)
    history.ran("fixed", "success", 2_000)
    replica = PeerHarness(history.pen).replica
    failed, fixed = ResultChangeTracker(replica.runs, {}, 0).find_missed()
    assert not is_already_notified(failed, {}, replica.runs)
    history.pen.write(1, Note(TOPIC, {failed.subject.key: failed.note}))
    replica = PeerHarness(history.pen).replica
    assert [is_already_notified(each, replica.coterie.get_notes(TOPIC), replica.runs) for each in (failed, fixed)] == [
        True,
        False,
    ]


def test_a_run_without_facts_is_known_by_its_title():
    history = History()
    history.ran("a", "failure", facts=None, workflow="a")
    history.ran("b", "success", facts=None, workflow="b")
    assert history.told() == [("a", "failed")]


def test_a_target_may_want_to_hear_of_some_branches_events_or_repositories_alone():
    history = History()
    history.ran("main", "failure")
    history.ran("nightly", "failure", event="schedule")
    history.ran("topic", "failure", facts=replace(MAIN, ref="refs/heads/topic/x"))
    history.ran("other", "failure", facts=replace(MAIN, repository="github.com/acme/other"))
    replica = PeerHarness(history.pen).replica

    def told(**scope):
        changes = ResultChangeTracker(replica.runs, {}, 0, NotificationFilter(**scope)).find_missed()
        return [name for name, run in history.names.items() if run in {change.run for change in changes}]

    assert told() == [*history.names]
    assert told(refs=("refs/heads/main",)) == ["main", "nightly", "other"]
    assert told(refs=("refs/heads/topic/*",)) == ["topic"]
    assert told(repositories=("github.com/acme/app",), events=("schedule", "deployment")) == ["nightly"]
