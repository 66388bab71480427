"""Tests which runs cause notifications: those whose result differs from that of the previous run."""

from dataclasses import replace

from coterie.features.monitoring.notifications.result_changes import (
    NotificationFilter,
    ResultChangeTracker,
    is_already_notified,
)
from coterie_protocols.clock.ops import Note, Rerun, RunFacts
from protocols.builders import EventBuilder, cancel, claim, done, run_of, submit
from support.peer_harness import PeerHarness

MAIN = RunFacts("github.com/acme/app", "refs/heads/main", workflow="ci.yml")
TOPIC = "notify x"


class History:
    """Builds a sequence of named runs with given results and end times."""

    def __init__(self):
        self.author, self.names = EventBuilder(), {}

    def begin(self, name, **submission):
        self.names[name] = run_of(self.author.write(1, replace(submit(), **{"facts": MAIN, **submission})))
        return self.names[name]

    def end(self, name, status, at_ms=1_000):
        run = self.names[name]
        self.author.write(1, done(run, self.author.write(1, claim(run)), status), time_ms=at_ms)

    def add_run(self, name, status, at_ms=1_000, **submission):
        self.begin(name, **submission)
        self.end(name, status, at_ms)

    def find_changes(self, since_ms=0):
        """Return the run name and result of each change that has not been sent yet."""
        replica = PeerHarness(self.author).replica
        changes = ResultChangeTracker(replica.runs, replica.coterie.get_notes(TOPIC), since_ms).find_missed()
        by_run = {run: name for name, run in self.names.items()}
        return [(by_run[change.run], change.result) for change in changes]


def test_a_failure_and_its_fix_are_each_reported_once():
    history = History()
    for number, status in enumerate(("success", "failure", "failure", "success", "success", "failure")):
        history.add_run(number, status, 1_000 * number)
    assert history.find_changes() == [(1, "failed"), (3, "fixed"), (5, "failed")]


def test_the_first_run_is_reported_only_if_it_fails():
    history = History()
    history.add_run("good", "success")
    history.add_run("bad", "failure", event="schedule")
    assert history.find_changes() == [("bad", "failed")]


def test_results_are_tracked_per_workflow_branch_and_event():
    history = History()
    history.add_run("main", "failure")
    history.add_run("branch", "success", facts=replace(MAIN, ref="refs/heads/next"))
    history.add_run("nightly", "failure", event="schedule")
    history.add_run("deploy", "failure", facts=replace(MAIN, workflow="deploy.yml"))
    history.add_run("again", "failure", workflow="CI, now by another title")
    assert sorted(name for name, _ in history.find_changes()) == ["deploy", "main", "nightly"]


def test_cancelled_and_unfinished_runs_are_not_reported():
    history = History()
    history.author.write(1, cancel(history.begin("cancelled")))
    history.begin("runs")
    assert history.find_changes() == []


def test_a_run_superseded_by_a_newer_one_is_not_reported():
    history = History()
    history.begin("slow")
    history.add_run("quick", "success", 1_000)
    history.end("slow", "failure", 2_000)
    assert history.find_changes() == []


def test_a_rerun_that_succeeds_fixes_what_failed():
    history = History()
    history.add_run("first", "failure", 1_000)
    history.add_run("second", "success", 2_000, rerun=Rerun(history.names["first"], 2))
    assert history.find_changes() == [("first", "failed"), ("second", "fixed")]


def test_runs_that_predate_the_target_are_not_reported():
    history = History()
    history.add_run("old", "failure", 1_000)
    history.add_run("new", "failure", 9_000, event="schedule")
    assert history.find_changes(since_ms=5_000) == [("new", "failed")]


def test_a_successor_resumes_from_the_notes():
    history = History()
    history.add_run("failed", "failure", 1_000)
    replica = PeerHarness(history.author).replica
    (change,) = ResultChangeTracker(replica.runs, {}, 0).find_missed()
    history.author.write(1, Note(TOPIC, {change.subject.key: change.note}))
    assert history.find_changes() == []
    history.add_run("still", "failure", 2_000)
    assert history.find_changes() == []
    history.add_run("fixed", "success", 3_000)
    assert history.find_changes() == [("fixed", "fixed")]


def test_notes_from_another_partition_prevent_a_duplicate():
    history = History()
    history.add_run("failed", "failure", 1_000)
    history.add_run("fixed", "success", 2_000)
    replica = PeerHarness(history.author).replica
    failed, fixed = ResultChangeTracker(replica.runs, {}, 0).find_missed()
    assert not is_already_notified(failed, {}, replica.runs)
    history.author.write(1, Note(TOPIC, {failed.subject.key: failed.note}))
    replica = PeerHarness(history.author).replica
    assert [
        is_already_notified(change, replica.coterie.get_notes(TOPIC), replica.runs) for change in (failed, fixed)
    ] == [
        True,
        False,
    ]


def test_a_run_without_facts_is_identified_by_its_title():
    history = History()
    history.add_run("a", "failure", facts=None, workflow="a")
    history.add_run("b", "success", facts=None, workflow="b")
    assert history.find_changes() == [("a", "failed")]


def test_a_target_can_filter_by_branch_event_or_repository():
    history = History()
    history.add_run("main", "failure")
    history.add_run("nightly", "failure", event="schedule")
    history.add_run("topic", "failure", facts=replace(MAIN, ref="refs/heads/topic/x"))
    history.add_run("other", "failure", facts=replace(MAIN, repository="github.com/acme/other"))
    replica = PeerHarness(history.author).replica

    def find_runs(**scope):
        changes = ResultChangeTracker(replica.runs, {}, 0, NotificationFilter(**scope)).find_missed()
        return [name for name, run in history.names.items() if run in {change.run for change in changes}]

    assert find_runs() == [*history.names]
    assert find_runs(refs=("refs/heads/main",)) == ["main", "nightly", "other"]
    assert find_runs(refs=("refs/heads/topic/*",)) == ["topic"]
    assert find_runs(repositories=("github.com/acme/app",), events=("schedule", "deployment")) == ["nightly"]


def test_a_trial_run_neither_breaks_nor_fixes_a_branch():
    history = History()
    history.add_run("trial failure", "failure", facts=replace(MAIN, is_trial=True))
    history.add_run("main", "failure")
    history.add_run("trial success", "success", facts=replace(MAIN, is_trial=True))
    assert history.find_changes() == [("main", "failed")]


def test_a_timeout_counts_as_a_failure():
    history = History()
    for name, reason in (("stopped", "cancelled by the user"), ("slow", "the job timed out after 0.5 minutes")):
        run = history.begin(name)
        history.author.write(1, replace(done(run, history.author.write(1, claim(run)), "cancelled"), reason=reason))
    assert history.find_changes() == [("slow", "failed")]


def test_a_result_that_changes_is_reported_again():
    history = History()
    run, author = history.begin("only"), history.author
    first = author.write(1, claim(run))
    author.write(1, done(run, author.write(1, claim(run, "t", 2, first)), "failure", attempt=2))
    replica = PeerHarness(author).replica
    [failed] = ResultChangeTracker(replica.runs, {}, 0).find_missed()
    author.write(1, Note(TOPIC, {failed.subject.key: failed.note}))
    assert history.find_changes() == []
    author.write(1, done(run, first, "success"))
    replica = PeerHarness(author).replica
    notes = replica.coterie.get_notes(TOPIC)
    [revised] = ResultChangeTracker(replica.runs, notes, 0).find_missed()
    assert (revised.result, revised.is_revision) == ("fixed", True)
    assert not is_already_notified(revised, notes, replica.runs)


def test_a_reported_result_that_becomes_cancelled_is_reported_once():
    history = History()
    run, author = history.begin("only"), history.author
    first = author.write(1, claim(run))
    author.write(1, done(run, author.write(1, claim(run, "t", 2, first)), "failure", attempt=2))
    [failed] = ResultChangeTracker(PeerHarness(author).replica.runs, {}, 0).find_missed()
    author.write(1, Note(TOPIC, {failed.key: failed.note}))
    author.write(1, done(run, first, "cancelled"))
    replica = PeerHarness(author).replica
    notes = replica.coterie.get_notes(TOPIC)
    [revised] = ResultChangeTracker(replica.runs, notes, 0).find_missed()
    assert (revised.result, revised.is_revision) == ("cancelled", True)
    assert not is_already_notified(revised, notes, replica.runs)
    assert is_already_notified(revised, {}, replica.runs)  # the failure was never sent
    author.write(1, Note(TOPIC, {revised.key: revised.note}))
    assert history.find_changes() == []
    history.add_run("next", "failure", 2_000)
    assert history.find_changes() == [("next", "failed")]


def test_a_rollback_does_not_fix_the_newest_commit():
    history = History()
    history.add_run("good", "success", 1_000)
    history.add_run("bad", "failure", 2_000)
    history.add_run("rollback", "success", 3_000, rerun=Rerun(history.names["good"], 2))
    history.add_run("fix", "success", 4_000)
    assert history.find_changes() == [("bad", "failed"), ("fix", "fixed")]
