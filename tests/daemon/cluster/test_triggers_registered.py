"""Registered workflows, from the user's request to the run that a time or an event brings about."""

from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import trio.testing

from coterie.cluster.requests import RegisterRequest, SubmitRequest, TriggerRequest
from coterie.cluster.triggers.registry import WorkflowRegistry
from coterie.cluster.views import RunView
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import InvalidWorkflow, NotAllowed, NotFound, UserError
from coterie_protocols.stimuli import DeadlineReached
from coterie_protocols.workflow.document import decode_submission_untrusted
from coterie_protocols.workflow.model import Submission
from protocols.building import register
from protocols.right_vectors import ANNA, BEN, coterie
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
LENT = SubmitRequest(
    ".github/workflows/nightly.yml",
    NIGHTLY,
    "",
    git={"sha": "1" * 40, "ref": "refs/heads/main", "ref_name": "main", "repository": "acme/app", "actor": "ada"},
    secrets={"TOKEN": "hush"},
    variables={"PLACE": "here"},
)
FIVE_MS = 300_000


@pytest.fixture
def house(tmp_path: Path) -> ServiceHarness:
    return ServiceHarness(tmp_path)


def registered_in(house: ServiceHarness) -> WorkflowRegistry:
    home = house.peer_harness
    return WorkflowRegistry(home.peer, house.blobs, home.blob_fetcher, home.key, house.submitter)


def wish(**changes: Any) -> RegisterRequest:
    return RegisterRequest(replace(LENT, **changes))


async def pass_time(house: ServiceHarness, ms: int) -> None:
    """The clock on the wall moves on, and the peer looks at it."""
    house.peer_harness.wall_ms += ms
    await house.peer_harness.peer.deliver(DeadlineReached())
    await trio.testing.wait_all_tasks_blocked()


def submission_of(house: ServiceHarness, run: str) -> Submission:
    found = next(each for each in house.peer_harness.replica.state.runs if each.id == run)
    assert found.submission is not None
    plan: Cid = found.submission.op.plan
    return decode_submission_untrusted(house.blobs.get_path(plan).read_bytes())


def runs(house: ServiceHarness) -> tuple[RunView, ...]:
    return house.service.list_runs(100)


async def test_a_registered_workflow_runs_when_its_time_comes(
    autojump_clock: trio.testing.MockClock, house: ServiceHarness
) -> None:
    registered = registered_in(house)
    async with house.peer_harness.start():
        view = await registered.register(wish())
        assert (view.name, view.missed, view.last_run) == ("nightly", "latest", None)
        assert [(each.cron, each.timezone) for each in view.schedules] == [("*/5 * * * *", "UTC")]
        assert runs(house) == ()
        await pass_time(house, FIVE_MS)
        (run,) = runs(house)
        assert (run.workflow, run.event) == ("nightly", "schedule")
        submission = submission_of(house, run.run)
        assert submission.payload["schedule"] == "*/5 * * * *"
        assert submission.payload["workflow"] == ".github/workflows/nightly.yml"
        assert submission.inputs == {}
        assert submission.git["sha"] == "1" * 40
        assert submission.variables == {"": {"PLACE": "here"}}
        assert submission.secrets
        assert "hush" not in submission.secrets
        assert registered.list_registrations()[0].last_run == run.run
        await pass_time(house, 1000)
        assert len(runs(house)) == 1


async def test_events_start_whom_they_are_for_and_say_why(
    autojump_clock: trio.testing.MockClock, house: ServiceHarness
) -> None:
    registered = registered_in(house)

    async def outcome(event: str, payload: Mapping[str, Any], *changed: str) -> tuple[bool, str]:
        (view,) = await registered.trigger(TriggerRequest(event, payload, {}, changed or None))
        return view.run is not None, view.reason

    async with house.peer_harness.start():
        await registered.register(wish())
        main = {"ref": "refs/heads/main", "after": "2" * 40}
        assert await outcome("push", main, "src/a.py") == (True, "it listens to push and lets refs/heads/main through")
        assert await outcome("push", main, "docs/a.md") == (False, "no changed path is among src/**")
        assert await outcome("push", {"ref": "refs/heads/x"}) == (False, "the branch x is not among main")
        assert await outcome("repository_dispatch", {"action": "test"}) == (
            False,
            "its types are deploy, and this is test",
        )
        started, reason = await outcome("issues", {"action": "opened"})
        assert not started
        assert reason.startswith("it does not listen to issues but to ")
        (run,) = runs(house)
        assert submission_of(house, run.run).git["sha"] == "2" * 40


async def test_a_dispatch_has_typed_inputs_and_texts_in_its_event(
    autojump_clock: trio.testing.MockClock, house: ServiceHarness
) -> None:
    registered = registered_in(house)
    async with house.peer_harness.start():
        await registered.register(wish())
        (view,) = await registered.trigger(TriggerRequest("workflow_dispatch", {}, {"level": "7"}, None))
        assert view.run is not None
        submission = submission_of(house, view.run)
        assert submission.inputs == {"level": 7}
        assert submission.payload["inputs"] == {"level": "7"}
        assert submission.payload["ref"] == "refs/heads/main"
        (view,) = await registered.trigger(TriggerRequest("workflow_dispatch", {}, {"level": "many"}, None))
        assert (view.run, view.reason) == (
            None,
            "it cannot be started: The input 'level' must be a number, not 'many'",
        )


async def test_one_workflow_is_started_by_its_name_with_the_inputs_that_it_tells(
    autojump_clock: trio.testing.MockClock, house: ServiceHarness
) -> None:
    registered = registered_in(house)
    async with house.peer_harness.start():
        await registered.register(wish())
        await registered.register(replace(wish(inputs={"level": "5"}), name="other"))
        (level,) = (await registered.fetch_inputs("other")).inputs
        assert (level.name, level.type, level.default, level.required) == ("level", "number", "5", False)
        (view,) = await registered.trigger(TriggerRequest("workflow_dispatch", workflow="other"))
        assert view.run is not None
        assert (view.workflow, submission_of(house, view.run).inputs) == ("other", {"level": 5})
        with pytest.raises(NotFound, match="no workflow 'third' is registered"):
            await registered.trigger(TriggerRequest("workflow_dispatch", workflow="third"))


async def test_the_end_of_a_run_starts_what_waits_for_it(
    autojump_clock: trio.testing.MockClock, house: ServiceHarness
) -> None:
    report = """
name: report
on: {workflow_run: {workflows: [nightly], types: [completed]}}
jobs: {a: {runs-on: nowhere, steps: [{run: 'true'}]}}
"""
    registered = registered_in(house)
    async with house.peer_harness.start():
        await registered.register(wish())
        await registered.register(wish(text=report))
        run = await house.service.submit(replace(LENT, event="workflow_dispatch"))
        await house.service.cancel(run.run, "enough")
        await trio.testing.wait_all_tasks_blocked()
        (following,) = [each for each in runs(house) if each.event == "workflow_run"]
        payload: Any = submission_of(house, following.run).payload
        assert payload["action"] == "completed"
        assert payload["workflow_run"]["conclusion"] == "cancelled"
        assert payload["workflow_run"]["head_branch"] == "main"
        assert payload["workflow_run"]["id"] == run.run


async def test_what_cannot_start_by_itself_is_refused(
    autojump_clock: trio.testing.MockClock, house: ServiceHarness
) -> None:
    registered = registered_in(house)
    async with house.peer_harness.start():
        with pytest.raises(InvalidWorkflow):
            await registered.register(wish(text="on: push\njobs: {a: 7}"))
        called = "on: workflow_call\njobs: {a: {runs-on: x, steps: [{run: 'true'}]}}"
        with pytest.raises(UserError, match="runs only when another workflow calls it"):
            await registered.register(wish(text=called))
        with pytest.raises(NotFound):
            await registered.unregister("nightly")
        assert registered.list_registrations() == ()


async def test_what_is_taken_off_starts_no_more(autojump_clock: trio.testing.MockClock, house: ServiceHarness) -> None:
    registered = registered_in(house)
    async with house.peer_harness.start():
        await registered.register(wish())
        await registered.unregister("nightly")
        await pass_time(house, FIVE_MS)
        assert runs(house) == ()


async def test_what_another_machine_registered_of_a_repository_stays(
    tmp_path: Path, autojump_clock: trio.testing.MockClock
) -> None:
    """Several machines may watch a clone of one repository, and each of them may stop to."""
    pen = coterie()
    pen.write(ANNA, register("app:theirs"))
    pen.write(BEN, register("app:mine"), register("app:kept"))
    house = ServiceHarness(tmp_path, pen, BEN)
    async with house.peer_harness.start():
        registered = registered_in(house)
        await registered.unregister_stale("app:", ["app:kept"])
        assert [each.name for each in registered.list_registrations()] == ["app:kept", "app:theirs"]
        with pytest.raises(NotAllowed, match="was registered by peer 2"):
            await registered.ensure_registered("app:theirs", LENT, None)


async def test_an_event_reads_only_workflows_that_listen_and_each_once(
    autojump_clock: trio.testing.MockClock, house: ServiceHarness
) -> None:
    registered = registered_in(house)
    async with house.peer_harness.start():
        await registered.register(wish())
        blob = house.peer_harness.replica.state.registrations["nightly"].op.workflow
        content = house.blobs.read_bytes(blob)
        house.blobs.remove(blob)
        [deaf] = await registered.trigger(TriggerRequest("issues"))
        assert deaf.reason.startswith("it does not listen to issues but to schedule, push")
        house.blobs.put(content)
        elsewhere = TriggerRequest("push", payload={"ref": "refs/heads/next"})
        [first] = await registered.trigger(elsewhere)
        house.blobs.remove(blob)
        assert await registered.trigger(elsewhere) == (first,)
        assert first.reason == "the branch next is not among main"
