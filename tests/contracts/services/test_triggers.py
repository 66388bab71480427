"""The contracts of `RegistrationService` and `RepositoryOperations`."""

from pathlib import Path

import pytest

from coterie.cluster.requests import RegisterRequest, TriggerRequest
from coterie.cluster.triggers.views import TriggerServices
from coterie_protocols.errors import NotFound
from support.checkout_harness import run_git
from support.fake_triggers import FakeTriggers
from support.repository_harness import RepositoryHarness
from support.service_harness import REQUEST, ServiceHarness


@pytest.fixture
async def triggers(harness: ServiceHarness | None, tmp_path: Path) -> TriggerServices:
    """Services without any registered workflow or watched repository."""
    if harness is None:
        fake = FakeTriggers()
        fake.registrations.clear()
        fake.directories.clear()
        return TriggerServices(fake, fake, fake)
    member = RepositoryHarness(tmp_path, node=harness)
    return TriggerServices(member.registry, member, member.service)


async def test_registrations_are_sorted_by_name_and_replaced(triggers: TriggerServices) -> None:
    workflows = triggers.registry
    for name in ("b", "a"):
        await workflows.register(RegisterRequest(REQUEST, name=name))
    await workflows.register(RegisterRequest(REQUEST, name="b", missed="skip"))
    assert [(view.name, view.missed) for view in workflows.list_registrations()] == [("a", "latest"), ("b", "skip")]


async def test_an_unregistered_workflow_is_not_found(triggers: TriggerServices) -> None:
    workflows = triggers.registry
    await workflows.register(RegisterRequest(REQUEST, name="nightly"))
    assert (await workflows.fetch_inputs("nightly")).inputs
    await workflows.unregister("nightly")
    assert workflows.list_registrations() == ()
    for call in (workflows.unregister, workflows.fetch_inputs):
        with pytest.raises(NotFound):
            await call("nightly")


async def test_an_event_starts_a_registered_workflow(triggers: TriggerServices) -> None:
    await triggers.registry.register(RegisterRequest(REQUEST, name="nightly"))
    outcomes = await triggers.manual.trigger(TriggerRequest("push"))
    assert [outcome.workflow for outcome in outcomes if outcome.run] == ["nightly"]


async def test_a_repository_is_listed_only_while_it_is_watched(triggers: TriggerServices, tmp_path: Path) -> None:
    repositories, directory = triggers.repositories, str(tmp_path / "app")
    run_git(tmp_path, "init", "-q", "-b", "main", directory)
    view = await repositories.watch(directory, "", ("main",))
    assert (view.directory, view.repository, view.branches) == (directory, "app", ("main",))
    assert repositories.list_repositories() == (view,)
    await repositories.unwatch(directory)
    assert repositories.list_repositories() == ()
    with pytest.raises(NotFound):
        await repositories.unwatch(directory)


async def test_an_added_repository_is_listed_until_it_is_removed(triggers: TriggerServices, tmp_path: Path) -> None:
    repositories, directory = triggers.repositories, str(tmp_path / "app")
    run_git(tmp_path, "init", "-q", "-b", "main", directory)
    view = await repositories.add(directory, "", "", None)
    assert (view.directory, view.repository, view.mode) == (directory, "app", "added")
    assert repositories.list_repositories() == (view,)
    await repositories.remove("app", is_local=False)
    assert repositories.list_repositories() == ()
    with pytest.raises(NotFound):
        await repositories.remove("app", is_local=False)
