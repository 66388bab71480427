"""Lends machines to a queue: which token is used, and who is refused."""

from collections.abc import Callable, Generator, Mapping, Sequence

import pytest
import trio
from trio.testing import MockClock

from coterie.forge.api import http_client
from coterie.forge.responses import ApiError
from coterie.forge.runners.autoscaler import AutoscalerStatus
from coterie.forge.runners.fleet import Phase, RunnerCapacity
from coterie.forge.runners.ports import RunnerLaunch
from coterie.forge.runners.provider import RunnerProvider
from coterie.forge.runners.scopes import RunnerConfig
from coterie_protocols.errors import UserError
from support.fake_forge.forge_runners import FakeForgeRunners
from support.fake_forge.scale_set import FakeScaleSet
from support.fake_forge.scale_set_server import serve_fake_scale_set

LENT = RunnerConfig("acme", "coterie", 10)


class Nowhere:
    """Machines that start nothing."""

    def __init__(self) -> None:
        self.started: list[RunnerLaunch] = []

    def get_capacity(self) -> RunnerCapacity:
        return RunnerCapacity(1)

    def get_phases(self) -> Mapping[str, Phase]:
        return {}

    def find_stranded(self) -> Sequence[str]:
        return ()

    async def start(self, name: str, start: RunnerLaunch) -> None:
        self.started.append(start)
        raise UserError("no room on the disk")

    async def stop(self, name: str, reason: str) -> None: ...

    async def wait_for_change(self) -> None:
        await trio.sleep_forever()


@pytest.fixture
def double() -> Generator[FakeScaleSet]:
    with serve_fake_scale_set(poll_s=0.05, unknown_token_tries=0) as it:
        yield it


def lending(double: FakeScaleSet, token: str, lent: RunnerConfig = LENT) -> tuple[RunnerProvider, dict[str, str]]:
    environment = {"GITHUB_API_URL": double.url, "GH_TOKEN": token}
    return RunnerProvider(lent, lambda _: Nowhere(), "coterie-ab-", "here", environment), environment


async def told(it: RunnerProvider, holds: Callable[[AutoscalerStatus], bool]) -> None:
    """Returns once the report is so."""
    with trio.fail_after(10):
        while (report := it.get_status()) is None or not holds(report):  # noqa: ASYNC110 - reports are looked at
            await trio.sleep(0.01)


async def test_a_token_that_has_ended_is_looked_for_anew(double: FakeScaleSet) -> None:
    it, environment = lending(double, "of-yesterday")
    async with http_client() as http, trio.open_nursery() as nursery:
        nursery.start_soon(it.run, http)
        await told(it, lambda report: "registration-token: 401" in report.problem)
        environment["GH_TOKEN"] = "secret-token"
        await told(it, lambda report: report.listening)
        nursery.cancel_scope.cancel()


async def test_a_token_that_stays_refused_ends_it(double: FakeScaleSet) -> None:
    it, _ = lending(double, "of-yesterday")
    async with http_client() as http:
        with pytest.raises(ApiError, match="registration-token: 401"):
            await it.run(http)
    assert it.get_status() is None


async def test_what_machines_refuse_shows_in_the_report(double: FakeScaleSet) -> None:
    it, _ = lending(double, "secret-token")
    double.queue_jobs()
    async with http_client() as http, trio.open_nursery() as nursery:
        nursery.start_soon(it.run, http)
        await told(it, lambda report: "no room on the disk" in report.problem)
        nursery.cancel_scope.cancel()


async def test_a_person_can_have_runners_for_a_repository_alone(double: FakeScaleSet) -> None:
    it, _ = lending(double, "secret-token", RunnerConfig("ada", "coterie", 1))
    async with http_client() as http:
        with pytest.raises(UserError) as caught:
            await it.run(http)
    assert "--owner ada/REPOSITORY" in caught.value.hint


def test_coteries_owners_and_labels_have_marks_of_their_own() -> None:
    lent = [("acme", "coterie"), ("acme", "gpu"), ("acme/app", "coterie")]
    marks = {RunnerConfig(owner, label, 1).build_name_prefix(of) for owner, label in lent for of in ("one", "two")}
    assert len(marks) == 6
    assert {
        RunnerConfig(owner, "Coterie", 1).build_name_prefix("one") for owner in ("Acme", "https://github.com/acme/")
    } < marks


@pytest.mark.parametrize("kind", ["gitea", "forgejo"])
async def test_a_host_is_asked_what_it_is_and_gets_its_own_token(kind: str, autojump_clock: MockClock) -> None:
    double, asked = FakeForgeRunners(kind), []
    double.queue_job("coterie")
    environment = {f"{kind.upper()}_TOKEN": "secret", "GH_TOKEN": "of-github", "GH_ENTERPRISE_TOKEN": "of-another"}
    lent = RunnerConfig("https://git.test/team", "coterie", 1)
    it = RunnerProvider(
        lent, lambda asked_for: asked.append(asked_for) or Nowhere(), "coterie-ab-", "here", environment
    )
    async with double.make_client() as http, trio.open_nursery() as nursery:
        nursery.start_soon(it.run, http)
        await told(it, lambda report: report.listening and report.demand == 1)
        nursery.cancel_scope.cancel()
    assert asked == [kind]
