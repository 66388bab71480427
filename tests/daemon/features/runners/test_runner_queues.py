"""Tests for the status and metrics that `RunnerQueues` reports."""

from collections.abc import Callable, Generator
from pathlib import Path

import pytest
import trio

from coterie.actions.runner.job_helpers.runner_program import format_runner_label
from coterie.features.runners.runner_queues import RunnerQueues
from coterie.features.runners.scopes import RunnerConfig
from support.fake_forge.scale_set import FakeScaleSet
from support.fake_forge.scale_set_server import serve_fake_scale_set
from support.local_singleton_tasks import LocalSingletonTasks
from support.service_harness import ServiceHarness


@pytest.fixture
def scale_set() -> Generator[FakeScaleSet]:
    with serve_fake_scale_set(poll_s=0.05) as fake:
        yield fake


def make_queues(
    harness: ServiceHarness, scale_set: FakeScaleSet, token: str = "secret-token", **options: bool
) -> RunnerQueues:
    environment = {"GITHUB_API_URL": scale_set.url, "GH_TOKEN": token, "PATH": ""}
    options = [RunnerConfig("acme", "coterie", 10, **options)]
    return RunnerQueues(
        options, harness.peer_harness.peer.node, harness.submitter, LocalSingletonTasks(), "here", environment
    )


async def wait_until(predicate: Callable[[], object]) -> None:
    with trio.fail_after(20):
        while not predicate():  # noqa: ASYNC110  # The threaded server has no event to wait on.
            await trio.sleep(0.02)


@pytest.mark.slow
async def test_the_listener_reports_jobs_runners_and_capacity(tmp_path: Path, scale_set: FakeScaleSet) -> None:
    harness = ServiceHarness(tmp_path, slots=2, labels=(format_runner_label("github"),))
    queues = make_queues(harness, scale_set)
    harness.peer_harness.peer.metrics.register(queues)
    async with harness.peer_harness.start() as nursery:
        nursery.start_soon(queues.run)
        scale_set.queue_jobs(3)
        await harness.peer_harness.runner.wait_until_started(2)
        await wait_until(lambda: queues.list_views()[0].running == 2)
        [view] = queues.list_views()
        assert (view.place, view.is_here, view.jobs, view.capacity) == ("github.com/acme", True, 2, 2)
        assert not view.is_unread
        metrics = harness.service.render_metrics().decode()
        assert 'coterie_github_queue_jobs{label="coterie",place="github.com/acme"} 2.0' in metrics
        assert "coterie_github_queue_silent_seconds{" in metrics
        nursery.cancel_scope.cancel()


async def test_a_machine_without_a_token_leaves_the_queue_to_others(
    tmp_path: Path, scale_set: FakeScaleSet, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", "")  # Also hide the `gh` CLI.
    harness = ServiceHarness(tmp_path)
    queues = make_queues(harness, scale_set, token="")
    async with harness.peer_harness.start() as nursery:
        nursery.start_soon(queues.run)
        await wait_until(lambda: queues.list_views()[0].problem)
        assert "no token for github.com" in queues.list_views()[0].problem
        assert not scale_set.requests
        nursery.cancel_scope.cancel()


async def test_public_repositories_have_to_be_allowed(tmp_path: Path, scale_set: FakeScaleSet) -> None:
    scale_set.public_allowed = True
    harness = ServiceHarness(tmp_path)
    rejected, allowed = make_queues(harness, scale_set), make_queues(harness, scale_set, allows_public=True)
    async with harness.peer_harness.start() as nursery:
        nursery.start_soon(rejected.run)
        await wait_until(lambda: rejected.list_views()[0].problem)
        assert "anyone's pull request" in rejected.list_views()[0].problem
        nursery.start_soon(allowed.run)
        await wait_until(lambda: allowed.list_views()[0].is_here)
        nursery.cancel_scope.cancel()


async def test_a_missing_runner_binary_is_reported(tmp_path: Path, scale_set: FakeScaleSet) -> None:
    harness = ServiceHarness(tmp_path, slots=2)
    queues = make_queues(harness, scale_set)
    async with harness.peer_harness.start() as nursery:
        nursery.start_soon(queues.run)
        await wait_until(lambda: queues.list_views()[0].problem)
        assert "`runner_dir`" in queues.list_views()[0].problem
        nursery.cancel_scope.cancel()
