"""The part of the daemon that lends machines to queues: what it tells of itself."""

from collections.abc import Callable, Generator
from pathlib import Path

import pytest
import trio

from coterie.forge.runners.places import LentRunners
from coterie.forge.runners.runner_queues import RunnerQueues
from coterie.runner.inside.runner_program import label_of
from support.github_double.scale_set import ScaleSetDouble
from support.github_double.scale_set_server import scale_set_double
from support.lone_duties import LoneDuties
from support.service_house import House


@pytest.fixture
def double() -> Generator[ScaleSetDouble]:
    with scale_set_double(poll_s=0.05) as it:
        yield it


def queues_of(house: House, double: ScaleSetDouble, token: str = "secret-token", **lent: bool) -> RunnerQueues:
    environment = {"GITHUB_API_URL": double.url, "GH_TOKEN": token, "PATH": ""}
    lent = [LentRunners("acme", "coterie", 10, **lent)]
    return RunnerQueues(lent, house.home.peer, house.submitter, LoneDuties(), "here", environment)


async def until(holds: Callable[[], object]) -> None:
    with trio.fail_after(20):
        while not holds():  # noqa: ASYNC110 - a server in a thread gives no event
            await trio.sleep(0.02)


async def test_the_listener_tells_of_jobs_runners_and_its_room(tmp_path: Path, double: ScaleSetDouble) -> None:
    house = House(tmp_path, slots=2, labels=(label_of("github"),))
    queues = queues_of(house, double)
    house.home.peer.metrics.include(queues)
    async with house.home.up() as nursery:
        nursery.start_soon(queues.run)
        double.queue(3)
        await house.home.runner.begun(2)
        await until(lambda: queues.views()[0].running == 2)
        [view] = queues.views()
        assert (view.place, view.is_here, view.jobs, view.capacity) == ("github.com/acme", True, 2, 2)
        assert not view.is_unread
        told = house.service.metrics().decode()
        assert 'coterie_github_queue_jobs{label="coterie",place="github.com/acme"} 2.0' in told
        assert "coterie_github_queue_silent_seconds{" in told
        nursery.cancel_scope.cancel()


async def test_a_machine_without_a_token_leaves_the_queue_to_others(
    tmp_path: Path, double: ScaleSetDouble, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", "")  # and without GitHub's own program
    house = House(tmp_path)
    queues = queues_of(house, double, token="")
    async with house.home.up() as nursery:
        nursery.start_soon(queues.run)
        await until(lambda: queues.views()[0].problem)
        assert "there is no token for github.com" in queues.views()[0].problem
        assert not double.asked
        nursery.cancel_scope.cancel()


async def test_public_repositories_have_to_be_allowed(tmp_path: Path, double: ScaleSetDouble) -> None:
    double.public_allowed = True
    house = House(tmp_path)
    refused, allowed = queues_of(house, double), queues_of(house, double, allows_public=True)
    async with house.home.up() as nursery:
        nursery.start_soon(refused.run)
        await until(lambda: refused.views()[0].problem)
        assert "anybody's pull request" in refused.views()[0].problem
        nursery.start_soon(allowed.run)
        await until(lambda: allowed.views()[0].is_here)
        nursery.cancel_scope.cancel()


async def test_a_coterie_without_the_program_is_told_so(tmp_path: Path, double: ScaleSetDouble) -> None:
    house = House(tmp_path, slots=2)
    queues = queues_of(house, double)
    async with house.home.up() as nursery:
        nursery.start_soon(queues.run)
        await until(lambda: queues.views()[0].problem)
        assert "`runner_dir`" in queues.views()[0].problem
        nursery.cancel_scope.cancel()
