from typing import Any

import pytest

from coterie_protocols.workflow.events.trigger_filters import TriggerDecision, decide, match_trigger
from coterie_protocols.workflow.model import Trigger

MAIN = {"ref": "refs/heads/main"}
TAG = {"ref": "refs/tags/v1"}


@pytest.mark.parametrize(
    ("trigger", "payload", "changed", "reason"),
    [
        (Trigger("push"), MAIN, None, ""),
        (Trigger("push"), TAG, None, ""),
        (Trigger("push", branches=("main",)), MAIN, None, ""),
        (Trigger("push", branches=("release/*",)), MAIN, None, "the branch main does not match release/*"),
        (Trigger("push", branches_ignore=("m*",)), MAIN, None, "the branch main is ignored by m*"),
        (
            Trigger("push", branches=("**",)),
            TAG,
            None,
            "it has only branch filters, so the tag v1 does not trigger it",
        ),
        (Trigger("push", tags=("v*",)), MAIN, None, "it has only tag filters, so the branch main does not trigger it"),
        (Trigger("push", tags=("v*",)), TAG, None, ""),
        (Trigger("push", tags_ignore=("v*",)), TAG, None, "the tag v1 is ignored by v*"),
        (Trigger("push", branches=("main",), tags=("v*",)), MAIN, None, ""),
        (Trigger("push"), {**MAIN, "deleted": True}, None, "refs/heads/main was deleted"),
        (Trigger("push", paths=("src/**",)), MAIN, ["a.md", "src/a.py"], ""),
        (Trigger("push", paths=("src/**",)), MAIN, ["a.md"], "no changed path matches src/**"),
        (Trigger("push", paths=("src/**", "!src/x")), MAIN, ["src/x"], "no changed path matches src/**, !src/x"),
        (Trigger("push", paths=("src/**",)), MAIN, [], "it has path filters, but no files changed"),
        (Trigger("push", paths=("src/**",)), MAIN, None, ""),
        (Trigger("push", paths=("src/**",)), TAG, ["a.md"], ""),
        (Trigger("push", paths_ignore=("*.md",)), MAIN, ["a.md"], "every changed path is ignored by *.md"),
        (Trigger("push", paths_ignore=("*.md",)), MAIN, ["a.md", "b"], ""),
        (Trigger("push", branches=("x",), paths=("a",)), MAIN, ["a"], "the branch main does not match x"),
        (Trigger("push", tags=("v[",)), TAG, None, "one of its filter patterns is invalid: '[' has no closing ']'"),
    ],
)  # fmt: skip
def test_a_push_passes_the_filters_of_branches_tags_and_paths(
    trigger: Trigger, payload: dict[str, Any], changed: list[str] | None, reason: str
) -> None:
    decision = match_trigger(trigger, "push", payload, changed)
    assert decision == TriggerDecision(
        not reason, reason or f"it is triggered by push and its filters accept {payload['ref']}"
    )


@pytest.mark.parametrize(
    ("message", "wish"),
    [("Fix [skip ci] it", "[skip ci]"), ("Fix\n\nskip-checks: true\n", "skip-checks: true"), ("skip ci", "")],
)
def test_commit_message_can_skip_workflows(message: str, wish: str) -> None:
    decision = match_trigger(Trigger("push"), "push", {**MAIN, "head_commit": {"message": message}})
    assert decision.starts is not bool(wish)
    assert decision.reason == (
        f"the commit message contains {wish}"
        if wish
        else "it is triggered by push and its filters accept refs/heads/main"
    )


def pull(action: str) -> dict[str, Any]:
    return {"action": action, "pull_request": {"base": {"ref": "main"}, "head": {"ref": "topic"}}}


def test_pull_request_triggers_on_code_changes_and_is_filtered_by_base() -> None:
    trigger = Trigger("pull_request", branches=("main",))
    assert match_trigger(trigger, "pull_request", pull("synchronize"), ["a"]).starts
    closed = match_trigger(trigger, "pull_request", pull("closed"), ["a"])
    assert closed == TriggerDecision(
        False, "its activity types are opened, synchronize, reopened, but the event's type is closed"
    )
    assert match_trigger(Trigger("pull_request", types=("closed",)), "pull_request", pull("closed"), ["a"]).starts
    topic = match_trigger(Trigger("pull_request", branches=("topic",)), "pull_request", pull("opened"), None)
    assert topic == TriggerDecision(False, "the branch main does not match topic")


def test_the_run_of_a_workflow_is_filtered_by_name_branch_and_type() -> None:
    payload = {"action": "completed", "workflow_run": {"name": "Build", "head_branch": "main"}}
    trigger = Trigger("workflow_run", workflows=("Build", "Lint"), branches=("main",), types=("completed",))
    assert match_trigger(trigger, "workflow_run", payload).starts
    other = {"action": "completed", "workflow_run": {"name": "Deploy", "head_branch": "main"}}
    refused = match_trigger(trigger, "workflow_run", other)
    assert refused == TriggerDecision(False, "it is triggered by runs of Build, Lint, not of Deploy")


@pytest.mark.parametrize(
    ("filters", "starts"),
    [
        ({"branches": ("release/**",)}, True),
        ({"branches": ("release/**", "!release/1")}, False),
        ({"branches": ("main",)}, False),
        ({"branches_ignore": ("release/*",)}, False),
        ({"branches_ignore": ("main",)}, True),
        ({"types": ("in_progress",)}, True),
        ({"types": ("requested", "completed")}, False),
    ],
)
def test_each_filter_of_workflow_run(filters, starts: bool) -> None:
    payload = {"action": "in_progress", "workflow_run": {"name": "Build", "head_branch": "release/1"}}
    assert match_trigger(Trigger("workflow_run", **filters), "workflow_run", payload).starts == starts


@pytest.mark.parametrize(
    ("workflows", "name", "starts"),
    [
        ((r"C\+\+ build",), "C++ build", True),
        (("C*",), "C++ build", True),
        (("C++ build",), "C++ build", True),
        (("Build [linux",), "Build [linux", True),
        (("!urgent",), "!urgent", True),
        (("Test *", "Build [linux"), "Test docs", True),
        (("Test *", "!Test docs"), "Test docs", False),
        (("Test",), "Test docs", False),
    ],
)
def test_workflow_names_match_exactly_or_as_patterns(workflows: tuple[str, ...], name: str, starts: bool) -> None:
    trigger = Trigger("workflow_run", workflows=workflows)
    assert match_trigger(trigger, "workflow_run", {"workflow_run": {"name": name}}).starts == starts


def test_repository_dispatch_is_filtered_by_type() -> None:
    trigger = Trigger("repository_dispatch", types=("deploy",))
    assert match_trigger(trigger, "repository_dispatch", {"action": "deploy"}).starts
    refused = match_trigger(trigger, "repository_dispatch", {"action": "test"})
    assert refused == TriggerDecision(False, "its activity types are deploy, but the event's type is test")


def test_schedule_is_matched_by_its_cron_text() -> None:
    trigger = Trigger("schedule", schedules=(("0 5 * * *", "UTC"),))
    assert match_trigger(trigger, "schedule", {"schedule": "0 5 * * *"}).starts
    assert not match_trigger(trigger, "schedule", {"schedule": "0 6 * * *"}).starts


def test_mismatched_event_lists_the_triggers() -> None:
    triggers = (Trigger("push"), Trigger("schedule"))
    assert decide(triggers, "issues", {}, None) == TriggerDecision(
        False, "it is not triggered by issues; its triggers are push, schedule"
    )
    assert decide(triggers, "push", dict(MAIN), None).starts


@pytest.mark.parametrize(("count", "length"), [(200, 4000), (3000, 10)])
def test_filters_that_would_take_too_long_are_not_matched(count: int, length: int) -> None:
    patterns, changed = tuple(f"{number:x>40}" for number in range(count)), ["y" * length] * 100
    assert not match_trigger(Trigger("push", paths=patterns), "push", MAIN, changed[:1]).starts
    assert match_trigger(Trigger("push", paths=patterns), "push", MAIN, changed).starts
    assert match_trigger(Trigger("push", paths_ignore=("**", *patterns)), "push", MAIN, changed).starts
    branch = {"ref": "refs/heads/" + "y" * 4000}
    assert not match_trigger(Trigger("push", branches=(*patterns[:100] * 200, "**")), "push", branch).starts
