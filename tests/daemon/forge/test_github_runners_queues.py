"""The part of the daemon that lends machines to queues: what it tells of itself."""

from collections.abc import Callable, Generator
from pathlib import Path

import pytest
import trio

from coterie.forge.runners.runner_queues import RunnerQueues
from coterie.forge.runners.scopes import RunnerConfig
from coterie.runner.job_helpers.runner_program import format_runner_label
from support.fake_forge.scale_set import FakeScaleSet
from support.fake_forge.scale_set_server import serve_fake_scale_set
from support.local_singleton_tasks import LocalSingletonTasks
from support.service_harness import ServiceHarness


@pytest.fixture
def double() -> Generator[FakeScaleSet]:
    with serve_fake_scale_set(poll_s=0.05) as it:
        yield it


def queues_of(house: ServiceHarness, double: FakeScaleSet, token: str = "secret-token", **lent: bool) -> RunnerQueues:
    environment = {"GITHUB_API_URL": double.url, "GH_TOKEN": token, "PATH": ""}
    lent = [RunnerConfig("acme", "coterie", 10, **lent)]
    return RunnerQueues(lent, house.peer_harness.peer, house.submitter, LocalSingletonTasks(), "here", environment)


async def until(holds: Callable[[], object]) -> None:
    with trio.fail_after(20):
        while not holds():  # noqa: ASYNC110 - a server in a thread gives no event
            await trio.sleep(0.02)


async def test_the_listener_tells_of_jobs_runners_and_its_room(tmp_path: Path, double: FakeScaleSet) -> None:
    house = ServiceHarness(tmp_path, slots=2, labels=(format_runner_label("github"),))
    queues = queues_of(house, double)
    house.peer_harness.peer.metrics.register(queues)
    async with house.peer_harness.start() as nursery:
        nursery.start_soon(queues.run)
        double.queue_jobs(3)
        await house.peer_harness.runner.wait_until_started(2)
        await until(lambda: queues.list_views()[0].running == 2)
        [view] = queues.list_views()
        assert (view.place, view.is_here, view.jobs, view.capacity) == ("github.com/acme", True, 2, 2)
        assert not view.is_unread
        told = house.service.render_metrics().decode()
        assert 'coterie_github_queue_jobs{label="coterie",place="github.com/acme"} 2.0' in told
        assert "coterie_github_queue_silent_seconds{" in told
        nursery.cancel_scope.cancel()


async def test_a_machine_without_a_token_leaves_the_queue_to_others(
    tmp_path: Path, double: FakeScaleSet, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", "")  # and without GitHub's own program
    house = ServiceHarness(tmp_path)
    queues = queues_of(house, double, token="")
    async with house.peer_harness.start() as nursery:
        nursery.start_soon(queues.run)
        await until(lambda: queues.list_views()[0].problem)
        assert "there is no token for github.com" in queues.list_views()[0].problem
        assert not double.requests
        nursery.cancel_scope.cancel()


async def test_public_repositories_have_to_be_allowed(tmp_path: Path, double: FakeScaleSet) -> None:
    double.public_allowed = True
    house = ServiceHarness(tmp_path)
    refused, allowed = queues_of(house, double), queues_of(house, double, allows_public=True)
    async with house.peer_harness.start() as nursery:
        nursery.start_soon(refused.run)
        await until(lambda: refused.list_views()[0].problem)
        assert "anybody's pull request" in refused.list_views()[0].problem
        nursery.start_soon(allowed.run)
        await until(lambda: allowed.list_views()[0].is_here)
        nursery.cancel_scope.cancel()


async def test_a_coterie_without_the_program_is_told_so(tmp_path: Path, double: FakeScaleSet) -> None:
    house = ServiceHarness(tmp_path, slots=2)
    queues = queues_of(house, double)
    async with house.peer_harness.start() as nursery:
        nursery.start_soon(queues.run)
        await until(lambda: queues.list_views()[0].problem)
        assert "`runner_dir`" in queues.list_views()[0].problem
        nursery.cancel_scope.cancel()
