"""The contracts of `Registering` and `Watching`."""

from pathlib import Path

import pytest

from coterie.cluster.requests import RegisterRequest, TriggerRequest
from coterie.cluster.triggers.registered import RegisteredWorkflows
from coterie.cluster.triggers.views import Triggers
from coterie.forge.repositories.watch_list import WatchList
from coterie.forge.repositories.watching import WatchedRepositories
from coterie_protocols.errors import NotFound
from support.repository_house import git
from support.service_house import REQUEST, House
from support.trigger_double import TriggerDouble


@pytest.fixture
async def triggers(harness: House | None, tmp_path: Path) -> Triggers:
    """Services without any registered workflow or watched repository."""
    if harness is None:
        fake = TriggerDouble()
        fake.held.clear()
        fake.directories.clear()
        return Triggers(fake, fake)
    home = harness.home
    workflows = RegisteredWorkflows(home.peer, harness.blobs, home.copies, home.key, harness.submitter)
    watch_list = WatchList(tmp_path / "repositories.json")
    return Triggers(workflows, WatchedRepositories(watch_list, workflows, harness.blobs, tmp_path, 60.0))


async def test_registrations_are_sorted_by_name_and_replaced(triggers: Triggers) -> None:
    workflows = triggers.registering
    for name in ("b", "a"):
        await workflows.register(RegisterRequest(REQUEST, name=name))
    await workflows.register(RegisterRequest(REQUEST, name="b", missed="skip"))
    assert [(view.name, view.missed) for view in workflows.registered()] == [("a", "latest"), ("b", "skip")]


async def test_an_unregistered_workflow_is_not_found(triggers: Triggers) -> None:
    workflows = triggers.registering
    await workflows.register(RegisterRequest(REQUEST, name="nightly"))
    assert (await workflows.inputs("nightly")).inputs
    await workflows.unregister("nightly")
    assert workflows.registered() == ()
    for call in (workflows.unregister, workflows.inputs):
        with pytest.raises(NotFound):
            await call("nightly")


async def test_an_event_starts_a_registered_workflow(triggers: Triggers) -> None:
    await triggers.registering.register(RegisterRequest(REQUEST, name="nightly"))
    outcomes = await triggers.registering.trigger(TriggerRequest("push"))
    assert [outcome.workflow for outcome in outcomes if outcome.run] == ["nightly"]


async def test_a_repository_is_listed_only_while_it_is_watched(triggers: Triggers, tmp_path: Path) -> None:
    repositories, directory = triggers.watching, str(tmp_path / "app")
    git(tmp_path, "init", "-q", "-b", "main", directory)
    view = await repositories.watch(directory, "", ("main",))
    assert (view.directory, view.repository, view.branches) == (directory, "app", ("main",))
    assert repositories.watched() == (view,)
    await repositories.unwatch(directory)
    assert repositories.watched() == ()
    with pytest.raises(NotFound):
        await repositories.unwatch(directory)
