"""Tests for reruns: which jobs run again, which results are reused, and how secrets are resealed."""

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
from coterie_protocols.sync.messages import VERSION
from coterie_protocols.workflow.authority.environment_rules import EnvironmentRules
from coterie_protocols.workflow.blobs.document import decode_submission_untrusted
from coterie_protocols.workflow.model import Submission
from coterie_protocols.workflow.run_metadata import RunMetadata
from coterie_protocols.workflow.secrets.sealed_secrets import open_sealed_untrusted
from protocols.builders import EventBuilder, key
from support.peer_helpers import decode_stored_event
from support.service_harness import REQUEST, WORKFLOW_TEXT, ServiceHarness

RESULTS: dict[str, Status] = {"build": "success", "test (a)": "success", "test (b)": "failure"}
NAMED = WORKFLOW_TEXT.replace("needs: build\n", "needs: build\n    name: Test on ${{ matrix.os }}\n")
WITH_SECRETS = WORKFLOW_TEXT.replace("run: make test", "run: 'make test ${{ secrets.TOKEN }} ${{ github.token }}'")


@pytest.fixture
def harness(tmp_path: Path) -> ServiceHarness:
    return ServiceHarness(tmp_path, slots=3)


async def run_to_completion(
    harness: ServiceHarness,
    request: SubmitRequest = REQUEST,
    results: Mapping[str, Status] = RESULTS,
    status: str = "failure",
) -> RunView:
    """Submit a run, finish its jobs with `results`, and wait until the run has `status`."""
    for job, end in results.items():
        harness.peer_harness.runner.finish(job, TaskResult(end, {"made": end}))
    return await harness.wait_for_status((await harness.service.submit(request)).run, status)


def read_submission(harness: ServiceHarness, run: str) -> Submission:
    run_state = next(candidate for candidate in harness.peer_harness.replica.state.runs if candidate.id == run)
    assert run_state.submission is not None
    return decode_submission_untrusted(harness.blobs.get_path(run_state.submission.op.plan).read_bytes())


async def test_only_failed_jobs_rerun_with_the_same_plan(harness: ServiceHarness, autojump_clock: MockClock) -> None:
    async with harness.peer_harness.start():
        first = await run_to_completion(harness, replace(REQUEST, git=RunMetadata(sha="1" * 40), variables={"V": "1"}))
        harness.peer_harness.runner.finish("test (b)", TaskResult("success"))
        second = await harness.service.rerun(first.run[:9], RerunRequest(failed=True))
        assert (second.rerun_of, second.run_attempt, second.status) == (first.run, 2, "running")
        view = await harness.wait_for_status(second.run, "success")
    assert sorted(task.task for task in harness.peer_harness.runner.started) == [
        "build",
        "test (a)",
        "test (b)",
        "test (b)",
    ]
    assert [job.kept_from for job in view.jobs] == [first.run, first.run, None]
    assert view.jobs[0].outputs == {"made": "success"}
    assert (await harness.read_log(view.run, "build")).endswith(b"build begins\n")
    assert [task.run_attempt for task in harness.peer_harness.runner.started] == [1, 1, 1, 2]
    assert len({task.plan for task in harness.peer_harness.runner.started}) == 1, "the rerun must reuse the plan blob"


async def test_all_jobs_rerun_by_default(harness: ServiceHarness, autojump_clock: MockClock) -> None:
    async with harness.peer_harness.start():
        first = await run_to_completion(harness, results=dict.fromkeys(RESULTS, "success"), status="success")
        second = await harness.service.rerun(first.run, RerunRequest())
        view = await harness.wait_for_status(second.run, "success")
    assert len(harness.peer_harness.runner.started) == 6
    assert {job.kept_from for job in view.jobs} == {None}


@pytest.mark.parametrize("name", ["test (b)", "Test on b", "test (b"])
async def test_a_job_is_selected_by_name_or_id(harness: ServiceHarness, name: str, autojump_clock: MockClock) -> None:
    async with harness.peer_harness.start():
        first = await run_to_completion(harness, replace(REQUEST, text=NAMED))
        await harness.service.rerun(first.run, RerunRequest(job=name))
        await harness.peer_harness.runner.wait_until_started(4)
        assert harness.peer_harness.runner.started[3].task == "test (b)"
        for wrong in ("tes", "deploy"):
            with pytest.raises(NotFound) as caught:
                await harness.service.rerun(first.run, RerunRequest(job=wrong))
            assert "test (a), test (b)" in caught.value.hint


async def test_several_jobs_are_selected(tmp_path: Path, autojump_clock: MockClock) -> None:
    harness = ServiceHarness(tmp_path, slots=3, version=VERSION)
    async with harness.peer_harness.start():
        first = await run_to_completion(harness)
        with pytest.raises(NotFound):
            await harness.service.rerun(first.run, RerunRequest(jobs=("test (a)", "deploy")))
        second = await harness.service.rerun(first.run, RerunRequest(jobs=("test (a)", "test (b)")))
        view = await harness.wait_for_status(second.run, "failure")
    assert [job.kept_from for job in view.jobs] == [first.run, None, None]
    assert sorted(task.task for task in harness.peer_harness.runner.started[3:]) == ["test (a)", "test (b)"]


async def test_artifacts_of_kept_jobs_belong_to_the_new_run(harness: ServiceHarness, autojump_clock: MockClock) -> None:
    blob = harness.peer_harness.blobs.put(b"zip")
    async with harness.peer_harness.start():
        harness.peer_harness.runner.finish("build", TaskResult("success", artifacts=(Artifact("app", blob, 3),)))
        first = await run_to_completion(harness, results={"test (a)": "success", "test (b)": "failure"})
        second = await harness.service.rerun(first.run, RerunRequest(failed=True))
        assert await harness.service.list_artifacts(second.run) == await harness.service.list_artifacts(first.run)


async def test_a_rejected_rerun_explains_why(harness: ServiceHarness, autojump_clock: MockClock) -> None:
    async with harness.peer_harness.start():
        run = await harness.service.submit(REQUEST)
        with pytest.raises(RunNotFinished) as unfinished:
            await harness.service.rerun(run.run, RerunRequest())
        assert f"coterie watch {run.run}" in unfinished.value.hint
        succeeded = await run_to_completion(harness, results=dict.fromkeys(RESULTS, "success"), status="success")
        with pytest.raises(NothingToRerun, match="has no failed jobs"):
            await harness.service.rerun(succeeded.run, RerunRequest(failed=True))
        failed = await run_to_completion(harness, results={"build": "failure"})
        with pytest.raises(NothingToRerun, match="needs build, which did not succeed"):
            await harness.service.rerun(failed.run, RerunRequest(job="test"))
        whole = await run_to_completion(harness, replace(REQUEST, placement="run"), results={"run": "failure"})
        with pytest.raises(NothingToRerun, match="together"):
            await harness.service.rerun(whole.run, RerunRequest(failed=True))
        assert (await harness.service.rerun(whole.run, RerunRequest())).run_attempt == 2


async def test_cancel_does_not_change_a_finished_run(harness: ServiceHarness, autojump_clock: MockClock) -> None:
    async with harness.peer_harness.start():
        run = await run_to_completion(harness)
        count = harness.peer_harness.store.count()
        assert await harness.service.cancel(run.run, "too late") == run
        assert harness.peer_harness.store.count() == count


# -- secrets --------------------------------------------------------------------------------------------------------


async def test_secrets_are_resealed_on_rerun(harness: ServiceHarness, autojump_clock: MockClock) -> None:
    async with harness.peer_harness.start():
        first = await run_to_completion(harness, replace(REQUEST, text=WITH_SECRETS, secrets={"TOKEN": "old"}))
        for overrides, expected in (({}, "old"), ({"token": "new"}, "new")):
            rerun = await harness.service.rerun(first.run, RerunRequest(failed=True, secrets=overrides))
            sealed = read_submission(harness, rerun.run).secrets
            assert open_sealed_untrusted(sealed, key(1).peer_id, key(1)) == {"": {"TOKEN": expected}}


@asynccontextmanager
async def start_submitter_after_run(tmp_path: Path) -> AsyncGenerator[tuple[ServiceHarness, RunView]]:
    """Yield the harness of a submit-only member, and a finished run that the founder submitted with a secret."""
    history = EventBuilder()
    history.join(2, "submit")
    first = ServiceHarness(tmp_path / "1", history, slots=3)
    async with first.peer_harness.start():
        run = await run_to_completion(first, replace(REQUEST, text=WITH_SECRETS, secrets={"TOKEN": "old"}))
    history.events = list(map(decode_stored_event, first.peer_harness.read_stored_events()))
    shutil.copytree(tmp_path / "1" / "blobs", tmp_path / "2" / "blobs")
    second = ServiceHarness(tmp_path / "2", history, 2)
    async with second.peer_harness.start():
        yield second, run


async def test_the_missing_secrets_hint_names_a_member_that_can_open_them(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    async with start_submitter_after_run(tmp_path) as (harness, run):
        with pytest.raises(SecretsMissing, match="TOKEN") as caught:
            await harness.service.rerun(run.run, RerunRequest(failed=True))
        assert caught.value.hint == "rerun it on the founder of home, or provide them again: --secret TOKEN"
        rerun = await harness.service.rerun(run.run, RerunRequest(failed=True, secrets={"TOKEN": "new"}))
        sealed = read_submission(harness, rerun.run).secrets
        assert open_sealed_untrusted(sealed, key(2).peer_id, key(1)) == {"": {"TOKEN": "new"}}


@pytest.mark.parametrize("reads", ["secrets.TOKEN", "toJSON(secrets)"])
async def test_a_rerun_never_substitutes_a_secret_of_another_repository(
    tmp_path: Path, autojump_clock: MockClock, reads: str
) -> None:
    history = EventBuilder()
    history.join(2, "submit")
    harness = ServiceHarness(tmp_path, history, 2)
    async with harness.peer_harness.start():
        secrets, text = harness.service.values.secrets, WITH_SECRETS.replace("secrets.TOKEN", reads)
        assert reads in text
        secrets.set("TOKEN", "", "open")
        run = await harness.service.submit(replace(REQUEST, text=text))
        await harness.service.cancel(run.run, "")
        secrets.set("TOKEN", "", "web", "github.com/acme/web")
        request = RerunRequest(secrets={"MORE": "x"})
        with pytest.raises(SecretsMissing, match="TOKEN"):
            await harness.service.rerun(run.run, request)
        secrets.remove("TOKEN", "", "github.com/acme/web")
        rerun = await harness.service.rerun(run.run, request)
        sealed = read_submission(harness, rerun.run).secrets
        assert open_sealed_untrusted(sealed, key(2).peer_id, key(1))[""]["TOKEN"] == "open"


async def test_a_rerun_never_substitutes_a_protected_secret(tmp_path: Path, autojump_clock: MockClock) -> None:
    history = EventBuilder()
    history.join(2, "submit")
    harness = ServiceHarness(tmp_path, history, 2)
    async with harness.peer_harness.start():
        values = harness.service.values
        values.secrets.set("TOKEN", "prod", "x")
        text = WITH_SECRETS.replace("    strategy:", "    environment: prod\n    strategy:")
        run = await harness.service.submit(replace(REQUEST, text=text))
        await harness.service.cancel(run.run, "")
        values.environments.set("prod", "", EnvironmentRules(("main",)))
        with pytest.raises(SecretsMissing, match="TOKEN"):
            await harness.service.rerun(run.run, RerunRequest(secrets={"MORE": "x"}))
