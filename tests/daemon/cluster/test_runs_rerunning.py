"""A run again, as its user sees it: what runs, what is kept, and what becomes of the secrets."""

import shutil
from collections.abc import AsyncGenerator, Mapping
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest
from trio.testing import MockClock

from coterie.cluster.requests import RerunRequest, SubmitRequest
from coterie.cluster.runs.reruns import NothingToRerun, RunNotFinished, SecretsMissing
from coterie.cluster.views import RunView
from coterie_protocols.clock.ops import Artifact, Status
from coterie_protocols.errors import NotFound
from coterie_protocols.stimuli import TaskResult
from coterie_protocols.workflow.document import decode_submission_untrusted
from coterie_protocols.workflow.environments import EnvironmentRules
from coterie_protocols.workflow.model import Submission
from coterie_protocols.workflow.sealed_secrets import open_sealed_untrusted
from protocols.building import Pen, key
from support.peer_helpers import decode_stored_event
from support.service_harness import REQUEST, WORKFLOW_TEXT, ServiceHarness

ENDS: dict[str, Status] = {"build": "success", "test (a)": "success", "test (b)": "failure"}
NAMED = WORKFLOW_TEXT.replace("needs: build\n", "needs: build\n    name: Test on ${{ matrix.os }}\n")
WITH_SECRETS = WORKFLOW_TEXT.replace("run: make test", "run: 'make test ${{ secrets.TOKEN }} ${{ github.token }}'")


@pytest.fixture
def house(tmp_path: Path) -> ServiceHarness:
    return ServiceHarness(tmp_path, slots=3)


async def ended_run(
    house: ServiceHarness, request: SubmitRequest = REQUEST, ends: Mapping[str, Status] = ENDS, status: str = "failure"
) -> RunView:
    """A run of this machine, once its jobs have ended so."""
    for job, end in ends.items():
        house.peer_harness.runner.finish(job, TaskResult(end, {"made": end}))
    return await house.wait_for_status((await house.service.submit(request)).run, status)


def plan_of(house: ServiceHarness, run: str) -> Submission:
    """Reads the plan of a run."""
    found = next(each for each in house.peer_harness.replica.state.runs if each.id == run)
    assert found.submission is not None
    return decode_submission_untrusted(house.blobs.get_path(found.submission.op.plan).read_bytes())


async def test_only_what_failed_runs_again_with_the_same_plan(house: ServiceHarness, autojump_clock: MockClock) -> None:
    async with house.peer_harness.start():
        first = await ended_run(house, replace(REQUEST, git={"sha": "1" * 40}, variables={"V": "1"}))
        house.peer_harness.runner.finish("test (b)", TaskResult("success"))
        second = await house.service.rerun(first.run[:9], RerunRequest(failed=True))
        assert (second.rerun_of, second.run_attempt, second.status) == (first.run, 2, "running")
        view = await house.wait_for_status(second.run, "success")
    assert sorted(task.task for task in house.peer_harness.runner.started) == [
        "build",
        "test (a)",
        "test (b)",
        "test (b)",
    ]
    assert [job.kept_from for job in view.jobs] == [first.run, first.run, None]
    assert view.jobs[0].outputs == {"made": "success"}
    assert (await house.read_log(view.run, "build")).endswith(b"build begins\n")
    assert [task.run_attempt for task in house.peer_harness.runner.started] == [1, 1, 1, 2]
    assert len({task.plan for task in house.peer_harness.runner.started}) == 1, "others have it already"


async def test_without_more_all_jobs_run_again(house: ServiceHarness, autojump_clock: MockClock) -> None:
    async with house.peer_harness.start():
        first = await ended_run(house, ends=dict.fromkeys(ENDS, "success"), status="success")
        second = await house.service.rerun(first.run, RerunRequest())
        view = await house.wait_for_status(second.run, "success")
    assert len(house.peer_harness.runner.started) == 6
    assert {job.kept_from for job in view.jobs} == {None}


@pytest.mark.parametrize("name", ["test (b)", "Test on b", "test (b"])
async def test_a_job_is_named_by_its_name_or_its_id(
    house: ServiceHarness, name: str, autojump_clock: MockClock
) -> None:
    async with house.peer_harness.start():
        first = await ended_run(house, replace(REQUEST, text=NAMED))
        await house.service.rerun(first.run, RerunRequest(job=name))
        await house.peer_harness.runner.wait_until_started(4)
        assert house.peer_harness.runner.started[3].task == "test (b)"
        for wrong in ("tes", "deploy"):
            with pytest.raises(NotFound) as caught:
                await house.service.rerun(first.run, RerunRequest(job=wrong))
            assert "test (a), test (b)" in caught.value.hint


async def test_artifacts_of_kept_jobs_belong_to_the_new_run(house: ServiceHarness, autojump_clock: MockClock) -> None:
    blob = house.peer_harness.blobs.put(b"zip")
    async with house.peer_harness.start():
        house.peer_harness.runner.finish("build", TaskResult("success", artifacts=(Artifact("app", blob, 3),)))
        first = await ended_run(house, ends={"test (a)": "success", "test (b)": "failure"})
        second = await house.service.rerun(first.run, RerunRequest(failed=True))
        assert house.service.list_artifacts(second.run) == house.service.list_artifacts(first.run)


async def test_what_cannot_run_again_says_why_and_what_to_do(house: ServiceHarness, autojump_clock: MockClock) -> None:
    async with house.peer_harness.start():
        run = await house.service.submit(REQUEST)
        with pytest.raises(RunNotFinished) as still:
            await house.service.rerun(run.run, RerunRequest())
        assert f"coterie workflow watch {run.run}" in still.value.hint
        good = await ended_run(house, ends=dict.fromkeys(ENDS, "success"), status="success")
        with pytest.raises(NothingToRerun, match="nothing of the run"):
            await house.service.rerun(good.run, RerunRequest(failed=True))
        bad = await ended_run(house, ends={"build": "failure"})
        with pytest.raises(NothingToRerun, match="needs build, which did not succeed"):
            await house.service.rerun(bad.run, RerunRequest(job="test"))
        whole = await ended_run(house, replace(REQUEST, placement="run"), ends={"run": "failure"})
        with pytest.raises(NothingToRerun, match="together"):
            await house.service.rerun(whole.run, RerunRequest(failed=True))
        assert (await house.service.rerun(whole.run, RerunRequest())).run_attempt == 2


async def test_cancel_changes_nothing_of_what_has_ended(house: ServiceHarness, autojump_clock: MockClock) -> None:
    async with house.peer_harness.start():
        run = await ended_run(house)
        count = house.peer_harness.store.count()
        assert await house.service.cancel(run.run, "too late") == run
        assert house.peer_harness.store.count() == count


# -- secrets --------------------------------------------------------------------------------------------------------


async def test_secrets_are_sealed_anew_by_whoever_runs_it_again(
    house: ServiceHarness, autojump_clock: MockClock
) -> None:
    async with house.peer_harness.start():
        first = await ended_run(house, replace(REQUEST, text=WITH_SECRETS, secrets={"TOKEN": "old"}))
        for given, expected in (({}, "old"), ({"token": "new"}, "new")):
            again = await house.service.rerun(first.run, RerunRequest(failed=True, secrets=given))
            sealed = plan_of(house, again.run).secrets
            assert open_sealed_untrusted(sealed, key(1).peer_id, key(1)) == {"": {"TOKEN": expected}}


@asynccontextmanager
async def after_a_run(tmp_path: Path) -> AsyncGenerator[tuple[ServiceHarness, RunView]]:
    """The house of a member that may only submit, after a run of the founder with a secret."""
    pen = Pen()
    pen.join(2, "submit")
    first = ServiceHarness(tmp_path / "1", pen, slots=3)
    async with first.peer_harness.start():
        run = await ended_run(first, replace(REQUEST, text=WITH_SECRETS, secrets={"TOKEN": "old"}))
    pen.events = list(map(decode_stored_event, first.peer_harness.read_stored_events()))
    shutil.copytree(tmp_path / "1" / "blobs", tmp_path / "2" / "blobs")
    second = ServiceHarness(tmp_path / "2", pen, 2)
    async with second.peer_harness.start():
        yield second, run


async def test_who_cannot_open_the_secrets_is_told_who_can(tmp_path: Path, autojump_clock: MockClock) -> None:
    async with after_a_run(tmp_path) as (house, run):
        with pytest.raises(SecretsMissing, match="TOKEN") as caught:
            await house.service.rerun(run.run, RerunRequest(failed=True))
        assert caught.value.hint == "rerun it on the founder of home, or give them again: --secret TOKEN"
        again = await house.service.rerun(run.run, RerunRequest(failed=True, secrets={"TOKEN": "new"}))
        sealed = plan_of(house, again.run).secrets
        assert open_sealed_untrusted(sealed, key(2).peer_id, key(1)) == {"": {"TOKEN": "new"}}


@pytest.mark.parametrize("reads", ["secrets.TOKEN", "toJSON(secrets)"])
async def test_a_value_of_another_repository_never_stands_in_for_a_secret_of_the_run(
    tmp_path: Path, autojump_clock: MockClock, reads: str
) -> None:
    pen = Pen()
    pen.join(2, "submit")
    house = ServiceHarness(tmp_path, pen, 2)
    async with house.peer_harness.start():
        kept, text = house.service.values.secrets, WITH_SECRETS.replace("secrets.TOKEN", reads)
        assert reads in text
        kept.set("TOKEN", "", "open")
        run = await house.service.submit(replace(REQUEST, text=text))
        await house.service.cancel(run.run, "")
        kept.set("TOKEN", "", "web", "github.com/acme/web")
        sealed_anew = RerunRequest(secrets={"MORE": "x"})
        with pytest.raises(SecretsMissing, match="TOKEN"):
            await house.service.rerun(run.run, sealed_anew)
        kept.remove("TOKEN", "", "github.com/acme/web")
        again = await house.service.rerun(run.run, sealed_anew)
        sealed = plan_of(house, again.run).secrets
        assert open_sealed_untrusted(sealed, key(2).peer_id, key(1))[""]["TOKEN"] == "open"


async def test_a_secret_behind_rules_never_stands_in_for_one_of_the_run(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    pen = Pen()
    pen.join(2, "submit")
    house = ServiceHarness(tmp_path, pen, 2)
    async with house.peer_harness.start():
        values = house.service.values
        values.secrets.set("TOKEN", "prod", "x")
        text = WITH_SECRETS.replace("    strategy:", "    environment: prod\n    strategy:")
        run = await house.service.submit(replace(REQUEST, text=text))
        await house.service.cancel(run.run, "")
        values.environments.set("prod", "", EnvironmentRules(("main",)))
        with pytest.raises(SecretsMissing, match="TOKEN"):
            await house.service.rerun(run.run, RerunRequest(secrets={"MORE": "x"}))
