"""Tests that artifacts uploaded by an attempt reach the user and later jobs."""

from dataclasses import replace
from pathlib import Path

import pytest
from trio.testing import MockClock

from coterie.formats.artifact_file import compute_artifact_id
from coterie_protocols.clock.ops import Artifact, Cache, RunId
from coterie_protocols.clock.provenance import Provenance
from coterie_protocols.clock.reuse import ReuseRecord
from coterie_protocols.errors import NotFound, TryLater, UserError
from coterie_protocols.scheduling.runs.run_numbers import to_numeric_id
from coterie_protocols.stimuli import TaskResult
from coterie_protocols.workflow.run_metadata import RunMetadata
from support.service_harness import REQUEST, ServiceHarness


@pytest.fixture
def harness(tmp_path: Path) -> ServiceHarness:
    return ServiceHarness(tmp_path)


def count_readable(store, run: str) -> int | None:
    """Return None if the run is refused as unknown."""
    try:
        return len(store.list_run_artifacts(run))
    except UserError as error:
        if "artifacts_across_repositories" not in error.hint:
            raise
        return None


async def read_artifact(harness: ServiceHarness, run: str, name: str) -> bytes:
    async with harness.service.open_artifact(run, name) as chunks:
        return b"".join([chunk async for chunk in chunks])


async def test_a_failed_job_keeps_its_artifacts_too(harness: ServiceHarness, autojump_clock: MockClock) -> None:
    blob = harness.blobs.put(b"zipped")
    artifact = Artifact("report", blob, 6)
    async with harness.peer_harness.start():
        run = (await harness.service.submit(REQUEST)).run
        await harness.peer_harness.runner.wait_until_started(1)
        store = harness.peer_harness.runner.stores["build"]
        store.add_artifact(artifact)
        store.add_artifact(Artifact("draft", blob, 6))
        store.delete_artifact("draft")
        store.add_cache(Cache("k", "v", "refs/heads/main", blob, 6))
        assert await harness.service.list_artifacts(run) == ()
        harness.peer_harness.runner.finish("build", TaskResult("failure"))
        await harness.wait_for_status(run, "failure")
        [view] = await harness.service.list_artifacts(run[:6])
        assert (view.name, view.id, view.size_bytes) == ("report", compute_artifact_id(artifact), 6)
        assert await read_artifact(harness, run, "report") == b"zipped"
        with pytest.raises(NotFound, match="no artifact 'draft'"):
            await read_artifact(harness, run, "draft")
        assert [cache.key for cache in harness.peer_harness.replica.state.caches] == ["k"]


async def test_later_jobs_see_the_artifacts_of_earlier_jobs(harness: ServiceHarness, autojump_clock: MockClock) -> None:
    async with harness.peer_harness.start():
        run = (await harness.service.submit(REQUEST)).run
        await harness.peer_harness.runner.wait_until_started(1)
        harness.peer_harness.runner.stores["build"].add_artifact(Artifact("built", harness.blobs.put(b"zipped"), 6))
        harness.peer_harness.runner.finish("build", TaskResult("success"))
        await harness.peer_harness.runner.wait_until_started(2)
        [later] = [store for task, store in harness.peer_harness.runner.stores.items() if task != "build"]
        assert [artifact.name for artifact in later.list_artifacts()] == ["built"]
        assert [artifact.name for artifact in later.list_run_artifacts(run)] == ["built"]


async def test_a_job_finds_only_runs_of_its_repository_by_their_exact_ids(
    harness: ServiceHarness, autojump_clock: MockClock
) -> None:
    async def submit(name: str) -> str:
        git = RunMetadata(sha="a" * 40, origin=f"git.example.org/acme/{name}")
        return (await harness.service.submit(replace(REQUEST, git=git))).run

    runner = harness.peer_harness.runner
    async with harness.peer_harness.start():
        run = await submit("vault")
        await runner.wait_until_started(1)
        runner.stores["build"].add_artifact(Artifact("built", harness.blobs.put(b"zipped"), 6))
        runner.finish("build", TaskResult("failure"))
        await harness.wait_for_status(run, "failure")
        for started, (name, count) in enumerate((("vault", 1), ("app", None)), 2):
            reader = await submit(name)
            await runner.wait_until_started(started)
            names = (run, str(to_numeric_id(run)), run[:-1], "9" * 5000)
            assert [count_readable(runner.stores["build"], name) for name in names] == [count, count, None, None]
            runner.finish("build", TaskResult("failure"))
            await harness.wait_for_status(reader, "failure")
        assert harness.peer_harness.replica.runs.find_for_job(reader, run, crosses_repositories=True)


async def test_other_runs_cannot_read_the_artifacts_of_a_tainted_run(
    harness: ServiceHarness, autojump_clock: MockClock
) -> None:
    runner = harness.peer_harness.runner
    async with harness.peer_harness.start():
        run = (await harness.service.submit(REQUEST)).run
        await runner.wait_until_started(1)
        runner.stores["build"].add_artifact(Artifact("built", harness.blobs.put(b"zipped"), 6))
        runner.finish("build", TaskResult("failure", reuse=ReuseRecord("reused", RunId(run), is_tainted=True)))
        await harness.wait_for_status(run, "failure")
        assert len(runner.stores["build"].list_run_artifacts(run)) == 1
        await harness.service.submit(REQUEST)
        await runner.wait_until_started(2)
        with pytest.raises(UserError, match="other runs cannot read its artifacts"):
            runner.stores["build"].list_run_artifacts(run)


async def test_an_unavailable_artifact_is_reported_immediately(
    harness: ServiceHarness, autojump_clock: MockClock
) -> None:
    blob = harness.blobs.put(b"zipped")
    async with harness.peer_harness.start():
        run = (await harness.service.submit(REQUEST)).run
        await harness.peer_harness.runner.wait_until_started(1)
        harness.peer_harness.runner.stores["build"].add_artifact(Artifact("report", blob, 6))
        harness.peer_harness.runner.finish("build", TaskResult("failure"))
        await harness.wait_for_status(run, "failure")
        harness.blobs.remove(blob)
        with pytest.raises(TryLater, match="no reachable machine has the artifact report"):
            await read_artifact(harness, run, "report")


async def test_store_verify_reports_a_damaged_blob(harness: ServiceHarness, autojump_clock: MockClock) -> None:
    harness.blobs.put(b"intact")
    damaged = harness.blobs.put(b"price=100")
    harness.blobs.get_path(damaged).write_bytes(b"price=900")
    async with harness.peer_harness.start():
        view = await harness.service.verify()
        assert (view.blobs, view.damaged_blobs) == (2, 1)
        assert view.problems[0].startswith(f"blob {damaged} was damaged, and has been deleted")
        assert (await harness.service.verify()).problems == ()


async def test_concurrent_overwrites_are_both_kept(tmp_path: Path, autojump_clock: MockClock) -> None:
    harness = ServiceHarness(tmp_path, slots=2)
    runner = harness.peer_harness.runner
    async with harness.peer_harness.start():
        run = (await harness.service.submit(REQUEST)).run
        for started, tasks in ((1, ["build"]), (3, ["test (a)", "test (b)"])):
            await runner.wait_until_started(started)
            for task in tasks:
                runner.stores[task].add_artifact(Artifact("report", harness.blobs.put(task.encode()), 5))
                runner.finish(task, TaskResult("success"))
        [warning] = (await harness.wait_for_status(run, "success")).warnings  # replacing that of `build` is deliberate
        assert "with the same name, 'report'" in warning
        contents = {await read_artifact(harness, run, name) for name in ("report", "report.2")}
        assert contents == {b"test (a)", b"test (b)"}


@pytest.mark.parametrize(("actor", "count"), [("ada", 1), ("dependabot[bot]", None)])
async def test_only_trusted_jobs_read_across_repositories_even_if_an_older_poller_started_them(
    tmp_path: Path, actor: str, count: int, autojump_clock: MockClock
) -> None:
    harness = ServiceHarness(tmp_path)
    runner, peer = harness.peer_harness.runner, harness.service.peer
    peer._tasks.artifacts_across_repositories = True
    async with harness.peer_harness.start():
        run = (await harness.service.submit(REQUEST)).run
        await runner.wait_until_started(1)
        runner.stores["build"].add_artifact(Artifact("built", harness.blobs.put(b"zipped"), 6))
        runner.finish("build", TaskResult("failure"))
        await harness.wait_for_status(run, "failure")
        git = RunMetadata(sha="a" * 40, origin="git.example.org/acme/app", ref="refs/heads/update", actor=actor)
        provenance = Provenance("app-id", "gitea", is_fetched=True)
        op = await harness.submitter.build_op(replace(REQUEST, git=git), None, provenance=provenance)
        await peer.node.submit(replace(op, facts=replace(op.facts, untrusted="")))
        await runner.wait_until_started(2)
        assert count_readable(runner.stores["build"], run) == count
