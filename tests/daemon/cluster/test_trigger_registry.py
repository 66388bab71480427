"""Tests for registered workflows, from registration to runs triggered by schedules and events."""

from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import trio.testing

from coterie.cluster.requests import RegisterRequest, RerunRequest, SubmitRequest, TriggerRequest
from coterie.cluster.runs.submission import plan_submission
from coterie.cluster.views import RunView
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import InvalidWorkflow, NotAllowed, NotFound, UserError
from coterie_protocols.scheduling.authority.approval import APPROVAL_FILE
from coterie_protocols.scheduling.claims.task_facts import list_requesters
from coterie_protocols.scheduling.runs.run_numbers import to_numeric_id
from coterie_protocols.stimuli import DeadlineReached
from coterie_protocols.workflow.blobs.document import decode_submission_untrusted
from coterie_protocols.workflow.model import Submission
from coterie_protocols.workflow.run_metadata import RunMetadata
from protocols.builders import register
from protocols.right_vectors import ANNA, BEN, build_coterie
from support.service_harness import ServiceHarness

NIGHTLY = """
name: nightly
on:
  schedule: [{cron: '*/5 * * * *'}]
  push: {branches: [main], paths: [src/**]}
  workflow_dispatch: {inputs: {level: {type: number, default: 3}}}
  repository_dispatch: {types: [deploy]}
jobs: {a: {runs-on: ubuntu-latest, steps: [{run: 'echo ${{ secrets.TOKEN }} ${{ vars.PLACE }}'}]}}
"""
NIGHTLY_REQUEST = SubmitRequest(
    ".github/workflows/nightly.yml",
    NIGHTLY,
    "",
    git=RunMetadata(sha="1" * 40, ref="refs/heads/main", ref_name="main", repository="acme/app", actor="ada"),
    secrets={"TOKEN": "hush-hush"},
    variables={"PLACE": "here"},
)
FIVE_MINUTES_MS = 300_000


@pytest.fixture
def harness(tmp_path: Path) -> ServiceHarness:
    return ServiceHarness(tmp_path)


def make_register_request(**changes: Any) -> RegisterRequest:
    return RegisterRequest(replace(NIGHTLY_REQUEST, **changes))


async def advance_time(harness: ServiceHarness, ms: int) -> None:
    """Advance the wall clock and let the peer process its deadlines."""
    harness.peer_harness.wall_ms += ms
    await harness.peer_harness.peer.deliver(DeadlineReached())
    await trio.testing.wait_all_tasks_blocked()


def read_submission(harness: ServiceHarness, run: str) -> Submission:
    run_state = next(candidate for candidate in harness.peer_harness.replica.state.runs if candidate.id == run)
    assert run_state.submission is not None
    plan: Cid = run_state.submission.op.plan
    return decode_submission_untrusted(harness.blobs.get_path(plan).read_bytes())


def list_runs(harness: ServiceHarness) -> tuple[RunView, ...]:
    return harness.service.list_runs(100)


async def test_a_registered_workflow_runs_on_its_schedule(
    autojump_clock: trio.testing.MockClock, harness: ServiceHarness
) -> None:
    registry = harness.registry
    async with harness.peer_harness.start():
        view = await registry.register(make_register_request())
        assert (view.name, view.missed, view.last_run) == ("nightly", "latest", None)
        assert [(entry.cron, entry.timezone) for entry in view.schedules] == [("*/5 * * * *", "UTC")]
        assert list_runs(harness) == ()
        await advance_time(harness, FIVE_MINUTES_MS)
        (run,) = list_runs(harness)
        assert (run.workflow, run.event) == ("nightly", "schedule")
        submission = read_submission(harness, run.run)
        assert submission.payload["schedule"] == "*/5 * * * *"
        assert submission.payload["workflow"] == ".github/workflows/nightly.yml"
        assert submission.inputs == {}
        assert submission.git.sha == "1" * 40
        assert submission.variables == {"": {"PLACE": "here"}}
        assert submission.secrets
        assert "hush-hush" not in submission.secrets
        assert registry.list_registrations()[0].last_run == run.run
        await advance_time(harness, 1000)
        assert len(list_runs(harness)) == 1


async def test_events_trigger_matching_workflows_and_report_the_reason(
    autojump_clock: trio.testing.MockClock, harness: ServiceHarness
) -> None:
    registry = harness.registry

    async def outcome(event: str, payload: Mapping[str, Any], *changed: str) -> tuple[bool, str]:
        (view,) = await harness.trigger(TriggerRequest(event, payload, {}, changed or None))
        return view.run is not None, view.reason

    async with harness.peer_harness.start():
        await registry.register(make_register_request())
        main = {"ref": "refs/heads/main", "after": "2" * 40}
        assert await outcome("push", main, "src/a.py") == (
            True,
            "it is triggered by push and its filters accept refs/heads/main",
        )
        assert await outcome("push", main, "docs/a.md") == (False, "no changed path matches src/**")
        assert await outcome("push", {"ref": "refs/heads/x"}) == (False, "the branch x does not match main")
        assert await outcome("repository_dispatch", {"action": "test"}) == (
            False,
            "its activity types are deploy, but the event's type is test",
        )
        started, reason = await outcome("issues", {"action": "opened"})
        assert not started
        assert reason.startswith("it is not triggered by issues; its triggers are ")
        (run,) = list_runs(harness)
        assert read_submission(harness, run.run).git.sha == "2" * 40


async def test_a_dispatch_has_typed_inputs_and_string_inputs_in_its_payload(
    autojump_clock: trio.testing.MockClock, harness: ServiceHarness
) -> None:
    registry = harness.registry
    async with harness.peer_harness.start():
        await registry.register(make_register_request())
        (view,) = await harness.trigger(TriggerRequest("workflow_dispatch", {}, {"level": "7"}, None))
        assert view.run is not None
        submission = read_submission(harness, view.run)
        assert submission.inputs == {"level": 7}
        assert submission.payload["inputs"] == {"level": "7"}
        assert submission.payload["ref"] == "refs/heads/main"
        (view,) = await harness.trigger(TriggerRequest("workflow_dispatch", {}, {"level": "many"}, None))
        assert (view.run, view.reason) == (
            None,
            "it cannot be started: the input 'level' must be a number, not 'many'",
        )
        assert view.error is not None
        assert (view.error.code, view.error.exit_code) == ("usage", 2)


async def test_a_workflow_is_dispatched_by_name_with_its_registered_inputs(
    autojump_clock: trio.testing.MockClock, harness: ServiceHarness
) -> None:
    registry = harness.registry
    async with harness.peer_harness.start():
        await registry.register(make_register_request())
        await registry.register(replace(make_register_request(inputs={"level": "5"}), name="other"))
        (level,) = (await registry.fetch_inputs("other")).inputs
        assert (level.name, level.type, level.default, level.required) == ("level", "number", "5", False)
        (view,) = await harness.trigger(TriggerRequest("workflow_dispatch", workflow="other"))
        assert view.run is not None
        assert (view.workflow, read_submission(harness, view.run).inputs) == ("other", {"level": 5})
        with pytest.raises(NotFound, match="the workflow 'third' is not registered"):
            await harness.trigger(TriggerRequest("workflow_dispatch", workflow="third"))


async def test_a_finished_run_triggers_workflow_run_listeners(
    autojump_clock: trio.testing.MockClock, harness: ServiceHarness
) -> None:
    report = """
name: report
on: {workflow_run: {workflows: [nightly], types: [completed]}}
jobs: {a: {runs-on: nowhere, steps: [{run: 'true'}]}}
"""
    registry = harness.registry
    async with harness.peer_harness.start():
        await registry.register(make_register_request())
        await registry.register(make_register_request(text=report, git=NIGHTLY_REQUEST.git | RunMetadata(actor="bob")))
        described = {"repository": {"id": 7, "private": True, "clone_url": "https://other.test"}}
        run = await harness.service.submit(replace(NIGHTLY_REQUEST, event="workflow_dispatch", payload=described))
        await harness.service.cancel(run.run, "enough")
        await trio.testing.wait_all_tasks_blocked()
        (following,) = [entry for entry in list_runs(harness) if entry.event == "workflow_run"]
        payload: Any = read_submission(harness, following.run).payload
        assert payload["action"] == "completed"
        assert payload["workflow_run"]["conclusion"] == "cancelled"
        assert payload["workflow_run"]["head_branch"] == "main"
        assert payload["workflow_run"]["id"] == to_numeric_id(run.run)
        for repository in (payload["repository"], payload["workflow_run"]["repository"]):
            assert (repository["id"], repository["private"]) == (7, True)
            assert "other.test" not in repository["clone_url"]
        assert read_submission(harness, following.run).git.actor == "ada"


@pytest.mark.parametrize(("file", "expected"), [(NIGHTLY_REQUEST.file, ["requested"]), (APPROVAL_FILE, [])])
async def test_reruns_and_fork_approvals_are_not_requested_runs(
    autojump_clock: trio.testing.MockClock, harness: ServiceHarness, file: str, expected: list[str]
) -> None:
    listener = "on: {workflow_run: {workflows: ['night*'], types: [requested]}}\n"
    listener += "jobs: {a: {runs-on: nowhere, steps: [{run: 'true'}]}}"
    async with harness.peer_harness.start():
        await harness.registry.register(make_register_request(text=listener))
        run = await harness.service.submit(replace(NIGHTLY_REQUEST, file=file, event="workflow_dispatch"))
        await harness.service.cancel(run.run, "enough")
        await harness.service.rerun(run.run, RerunRequest())
        await trio.testing.wait_all_tasks_blocked()
        following = [entry.run for entry in list_runs(harness) if entry.event == "workflow_run"]
        assert [read_submission(harness, id).payload["action"] for id in following] == expected


async def test_a_workflow_run_counts_as_a_job_of_the_member_that_requested_its_cause(
    autojump_clock: trio.testing.MockClock, harness: ServiceHarness
) -> None:
    listener = "on: {workflow_run: {workflows: ['night*'], types: [requested]}}\n"
    listener += "jobs: {a: {runs-on: nowhere, steps: [{run: 'true'}]}}"
    request = replace(NIGHTLY_REQUEST, event="workflow_dispatch", git=NIGHTLY_REQUEST.git.with_requester("ada"))
    async with harness.peer_harness.start():
        await harness.registry.register(make_register_request(text=listener))
        replica, values = harness.peer_harness.replica, harness.submitter.collect_values(request)
        await harness.service.peer.node.submit(plan_submission(request, None, harness.blobs, values, replica))
        await trio.testing.wait_all_tasks_blocked()
        [following] = [run for run in replica.runs.all if run.origin.event == "workflow_run"]
        assert list_requesters(following.submission.op) == ("ada", replica.me)


async def test_invalid_and_call_only_workflows_cannot_be_registered(
    autojump_clock: trio.testing.MockClock, harness: ServiceHarness
) -> None:
    registry = harness.registry
    async with harness.peer_harness.start():
        with pytest.raises(InvalidWorkflow):
            await registry.register(make_register_request(text="on: push\njobs: {a: 7}"))
        called = "on: workflow_call\njobs: {a: {runs-on: x, steps: [{run: 'true'}]}}"
        with pytest.raises(UserError, match="runs only when another workflow calls it"):
            await registry.register(make_register_request(text=called))
        with pytest.raises(NotFound):
            await registry.unregister("nightly")
        assert registry.list_registrations() == ()


async def test_an_unregistered_workflow_no_longer_runs(
    autojump_clock: trio.testing.MockClock, harness: ServiceHarness
) -> None:
    registry = harness.registry
    async with harness.peer_harness.start():
        await registry.register(make_register_request())
        await registry.unregister("nightly")
        await advance_time(harness, FIVE_MINUTES_MS)
        assert list_runs(harness) == ()


async def test_registrations_of_another_machine_are_preserved(
    tmp_path: Path, autojump_clock: trio.testing.MockClock
) -> None:
    """Several machines can watch clones of the same repository, and each can stop independently."""
    history = build_coterie()
    history.write(ANNA, register("app:theirs"))
    history.write(BEN, register("app:mine"), register("app:kept"))
    harness = ServiceHarness(tmp_path, history, BEN)
    async with harness.peer_harness.start():
        registry = harness.registry
        await registry.unregister_stale("app:", ["app:kept"])
        assert [entry.name for entry in registry.list_registrations()] == ["app:kept", "app:theirs"]
        with pytest.raises(NotAllowed, match="was registered by peer 2"):
            await registry.ensure_registered("app:theirs", NIGHTLY_REQUEST, None)


async def test_an_event_loads_only_listening_workflows_and_caches_them(
    autojump_clock: trio.testing.MockClock, harness: ServiceHarness
) -> None:
    registry = harness.registry
    async with harness.peer_harness.start():
        await registry.register(make_register_request())
        blob = harness.peer_harness.replica.state.registrations["nightly"].op.workflow
        content = harness.blobs.read_bytes(blob)
        harness.blobs.remove(blob)
        [ignored] = await harness.trigger(TriggerRequest("issues"))
        assert ignored.reason.startswith("it is not triggered by issues; its triggers are schedule, push")
        harness.blobs.put(content)
        other_branch = TriggerRequest("push", payload={"ref": "refs/heads/next"})
        [first] = await harness.trigger(other_branch)
        harness.blobs.remove(blob)
        assert await harness.trigger(other_branch) == (first,)
        assert first.reason == "the branch next does not match main"


async def test_another_member_gets_the_files_before_a_workflow_is_registered(harness: ServiceHarness) -> None:
    copies = []

    async def copy_blobs(blobs) -> None:
        copies.append((tuple(blobs), list(harness.peer_harness.replica.coterie.registrations)))

    harness.copy_blobs, source = copy_blobs, harness.blobs.put(b"tree")
    async with harness.peer_harness.start():
        await harness.registry.ensure_registered("", NIGHTLY_REQUEST, source)
    assert copies == [((harness.registry.get_registration("nightly").op.workflow, source), [])]
