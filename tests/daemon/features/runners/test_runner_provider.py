"""Tests for `RunnerProvider`: token selection and error handling."""

from collections.abc import Callable, Generator, Mapping, Sequence

import pytest
import trio
from trio.testing import MockClock

from coterie.features.runners.autoscaler import AutoscalerStatus
from coterie.features.runners.fleet import Phase, RunnerCapacity
from coterie.features.runners.ports import RunnerLaunch
from coterie.features.runners.provider import RunnerProvider
from coterie.features.runners.scopes import RunnerConfig
from coterie.forge.client.api import http_client
from coterie.forge.client.responses import ApiError
from coterie_protocols.errors import UserError
from support.fake_forge.forge_runners import FakeForgeRunners
from support.fake_forge.scale_set import FakeScaleSet
from support.fake_forge.scale_set_server import serve_fake_scale_set

CONFIG = RunnerConfig("acme", "coterie", 10)


class FailingProvisioner:
    """A provisioner that fails to start any runner."""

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
        raise UserError("no space left on the disk")

    async def stop(self, name: str, reason: str) -> None: ...

    async def wait_for_change(self) -> None:
        await trio.sleep_forever()


@pytest.fixture
def scale_set() -> Generator[FakeScaleSet]:
    with serve_fake_scale_set(poll_s=0.05, unknown_token_tries=0) as fake:
        yield fake


def make_provider(
    scale_set: FakeScaleSet, token: str, config: RunnerConfig = CONFIG
) -> tuple[RunnerProvider, dict[str, str]]:
    environment = {"GITHUB_API_URL": scale_set.url, "GH_TOKEN": token}
    return RunnerProvider(config, lambda _: FailingProvisioner(), "coterie-ab-", "here", environment), environment


async def wait_for_status(provider: RunnerProvider, predicate: Callable[[AutoscalerStatus], bool]) -> None:
    """Wait until the provider's status satisfies `predicate`."""
    with trio.fail_after(10):
        while (status := provider.get_status()) is None or not predicate(status):  # noqa: ASYNC110 - the status can only be polled
            await trio.sleep(0.01)


@pytest.mark.slow
async def test_an_expired_token_is_reloaded(scale_set: FakeScaleSet) -> None:
    provider, environment = make_provider(scale_set, "of-yesterday")
    async with http_client() as http, trio.open_nursery() as nursery:
        nursery.start_soon(provider.run, http)
        await wait_for_status(provider, lambda status: "registration-token: 401" in status.problem)
        environment["GH_TOKEN"] = "secret-token"
        await wait_for_status(provider, lambda status: status.listening)
        nursery.cancel_scope.cancel()


@pytest.mark.slow
async def test_a_persistently_rejected_token_stops_the_provider(scale_set: FakeScaleSet) -> None:
    provider, _ = make_provider(scale_set, "of-yesterday")
    async with http_client() as http:
        with pytest.raises(ApiError, match="registration-token: 401"):
            await provider.run(http)
    assert provider.get_status() is None


@pytest.mark.slow
async def test_provisioner_errors_appear_in_the_status(scale_set: FakeScaleSet) -> None:
    provider, _ = make_provider(scale_set, "secret-token")
    scale_set.queue_jobs()
    async with http_client() as http, trio.open_nursery() as nursery:
        nursery.start_soon(provider.run, http)
        await wait_for_status(provider, lambda status: "no space left on the disk" in status.problem)
        nursery.cancel_scope.cancel()


async def test_no_runner_starts_once_public_repositories_are_allowed(scale_set: FakeScaleSet) -> None:
    provider, _ = make_provider(scale_set, "secret-token")
    async with http_client() as http, trio.open_nursery() as nursery:
        nursery.start_soon(provider.run, http)
        await wait_for_status(provider, lambda status: status.listening)
        scale_set.public_allowed = True
        scale_set.queue_jobs()
        await wait_for_status(provider, lambda status: "anyone's pull request" in status.problem)
        nursery.cancel_scope.cancel()
    assert not scale_set.runners


async def test_a_personal_account_requires_a_repository_scope(scale_set: FakeScaleSet) -> None:
    provider, _ = make_provider(scale_set, "secret-token", RunnerConfig("ada", "coterie", 1))
    async with http_client() as http:
        with pytest.raises(UserError) as caught:
            await provider.run(http)
    assert "--owner ada/REPOSITORY" in caught.value.hint


def test_the_name_prefix_is_unique_per_coterie_owner_and_label() -> None:
    scopes = [("acme", "coterie"), ("acme", "gpu"), ("acme/app", "coterie")]
    prefixes = {
        RunnerConfig(owner, label, 1).build_name_prefix(coterie)
        for owner, label in scopes
        for coterie in ("one", "two")
    }
    assert len(prefixes) == 6
    assert {
        RunnerConfig(owner, "Coterie", 1).build_name_prefix("one") for owner in ("Acme", "https://github.com/acme/")
    } < prefixes


@pytest.mark.parametrize("kind", ["gitea", "forgejo"])
async def test_detects_the_forge_type_and_uses_its_token(kind: str, autojump_clock: MockClock) -> None:
    forge, kinds = FakeForgeRunners(kind), []
    forge.queue_job("coterie")
    environment = {f"{kind.upper()}_TOKEN": "secret", "GH_TOKEN": "of-github", "GH_ENTERPRISE_TOKEN": "of-another"}
    config = RunnerConfig("https://git.test/team", "coterie", 1)
    provider = RunnerProvider(
        config, lambda forge_kind: kinds.append(forge_kind) or FailingProvisioner(), "coterie-ab-", "here", environment
    )
    async with forge.make_client() as http, trio.open_nursery() as nursery:
        nursery.start_soon(provider.run, http)
        await wait_for_status(provider, lambda status: status.listening and status.demand == 1)
        nursery.cancel_scope.cancel()
    assert kinds == [kind]
