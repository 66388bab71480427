"""Tests that a run with uncommitted changes is marked, and does not disturb the runs of commits."""

from coterie_protocols.clock.ops import ConcurrencyGroup
from coterie_protocols.workflow.authority.repository_scope import scope_group
from coterie_protocols.workflow.model import RunOptions, Submission
from coterie_protocols.workflow.planning.plan import plan_workflow
from coterie_protocols.workflow.planning.task_specs import build_run_facts
from coterie_protocols.workflow.run_metadata import RunMetadata

PLAN = plan_workflow("ci.yml", "on: push\njobs: {a: {runs-on: x, steps: [{run: y}]}}", event="push")
GIT = RunMetadata(sha="a" * 40, origin="github.com/acme/app")
COMMIT, TRIAL = (
    Submission(PLAN, "push", {}, {}, git, options=RunOptions(has_rules_v3=True))
    for git in (GIT, GIT.with_uncommitted_changes())
)


def test_a_trial_run_is_marked_in_the_clock() -> None:
    assert [build_run_facts(submission, "job").is_trial for submission in (COMMIT, TRIAL)] == [False, True]


def test_a_trial_run_waits_for_the_run_of_a_commit_but_never_cancels_it() -> None:
    serializing, cancelling = ConcurrencyGroup("deploy"), ConcurrencyGroup("ci", cancel_in_progress=True)
    assert scope_group(serializing, TRIAL) == scope_group(serializing, COMMIT)
    assert scope_group(cancelling, TRIAL) != scope_group(cancelling, COMMIT)
