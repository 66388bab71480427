"""The contracts of `RegistrationService` and `RepositoryWatchService`."""

from pathlib import Path

import pytest

from coterie.cluster.requests import RegisterRequest, TriggerRequest
from coterie.cluster.triggers.registry import WorkflowRegistry
from coterie.cluster.triggers.views import TriggerServices
from coterie.forge.repositories.watch_list import WatchList
from coterie.forge.repositories.watcher import RepositoryWatcher
from coterie_protocols.errors import NotFound
from support.checkout_harness import run_git
from support.fake_triggers import FakeTriggers
from support.service_harness import REQUEST, ServiceHarness


@pytest.fixture
async def triggers(harness: ServiceHarness | None, tmp_path: Path) -> TriggerServices:
    """Services without any registered workflow or watched repository."""
    if harness is None:
        fake = FakeTriggers()
        fake.registrations.clear()
        fake.directories.clear()
        return TriggerServices(fake, fake)
    peer_harness = harness.peer_harness
    workflows = WorkflowRegistry(
        peer_harness.peer, harness.blobs, peer_harness.blob_fetcher, peer_harness.key, harness.submitter
    )
    watch_list = WatchList(tmp_path / "repositories.json")
    return TriggerServices(workflows, RepositoryWatcher(watch_list, workflows, harness.blobs, tmp_path, 60.0))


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
    outcomes = await triggers.registry.trigger(TriggerRequest("push"))
    assert [outcome.workflow for outcome in outcomes if outcome.run] == ["nightly"]


async def test_a_repository_is_listed_only_while_it_is_watched(triggers: TriggerServices, tmp_path: Path) -> None:
    repositories, directory = triggers.watcher, str(tmp_path / "app")
    run_git(tmp_path, "init", "-q", "-b", "main", directory)
    view = await repositories.watch(directory, "", ("main",))
    assert (view.directory, view.repository, view.branches) == (directory, "app", ("main",))
    assert repositories.list_watched() == (view,)
    await repositories.unwatch(directory)
    assert repositories.list_watched() == ()
    with pytest.raises(NotFound):
        await repositories.unwatch(directory)
