"""Tests that a repository's secrets wait for an admin after its owner has changed."""

from dataclasses import replace

import pytest

from coterie.cluster.health_checks import _check_added
from coterie.cluster.secrets.repository_owners import mark_unconfirmed_owner
from coterie.cluster.triggers.views import TriggerServices
from coterie_protocols.errors import NotAllowed
from coterie_protocols.workflow.run_metadata import RunMetadata
from daemon.forge.sync.test_patterns import acme, forge  # noqa: F401
from daemon.forge.sync.test_poller import WORKFLOW, harness  # noqa: F401
from daemon.forge.sync.test_shared_repositories import Team
from support.fake_forge import rest
from support.git_repository import WorkTree
from support.servers import SERVER

pytestmark = pytest.mark.slow


def is_withheld(member) -> bool:
    [repository] = member.replica.coterie.repositories
    git = RunMetadata().with_provenance(repository.build_provenance())
    return bool(mark_unconfirmed_owner(member.replica, git).unconfirmed_owner)


async def test_only_an_explicit_confirmation_releases_the_secrets(acme, monkeypatch) -> None:  # noqa: F811
    member = acme.member
    url = f"{acme.forge.url}/acme/app"
    await acme.add_pattern(token="first-token")
    assert not is_withheld(member)

    monkeypatch.setattr(rest, "OWNER_ID", 666)
    acme.forge.state.push("acme/app", {"a": "2"})
    await member.poll()
    assert is_withheld(member)
    [check] = _check_added(TriggerServices(None, None, member.service))
    assert "--confirm-owner" in check.value

    await member.service.add(url, "", "second-token", None)
    assert is_withheld(member), "replacing a token confirms nothing"
    await member.service.remove("acme/app", is_local=False)
    await member.service.add(url, "", "", None)
    assert is_withheld(member), "a removal forgets nothing"

    view = await member.service.add(url, "", "", None, confirms_owner=True)
    assert not is_withheld(member)
    assert view.warnings == ()

    monkeypatch.setattr(rest, "OWNER_ID", 667)
    await member.service.add(url, "", "", None)
    assert is_withheld(member)


async def test_a_server_cannot_confirm_an_owner(forge, tmp_path) -> None:  # noqa: F811
    async with Team(tmp_path, forge).open(SERVER) as server:
        with pytest.raises(NotAllowed, match="only an admin"):
            await server.service.add(f"{forge.url}/acme/app", "", "first-token", None, confirms_owner=True)


async def test_a_new_repository_of_an_account_that_took_the_owners_name_needs_confirmation(acme, monkeypatch) -> None:  # noqa: F811
    service = acme.member.service
    await service.add(f"{acme.forge.url}/acme/app", "", "first-token", None)
    monkeypatch.setattr(rest, "OWNER_ID", 666)
    for name in ("fresh", "next"):
        acme.create(name)
    view = await service.add(f"{acme.forge.url}/acme/fresh", "", "first-token", None)
    assert "--confirm-owner" in view.warnings[0]
    view = await service.add(f"{acme.forge.url}/acme/next", "", "first-token", None, confirms_owner=True)
    assert view.warnings == ()


async def test_a_discovered_repository_waits_for_confirmation_and_stays_discovered(harness) -> None:  # noqa: F811
    work = WorkTree.create(harness.tmp_path / "acme" / "app.git")

    async def push(text: str, owner_id: str) -> None:
        summary = harness.make_summary(
            "app", work.commit({".github/workflows/a.yml": WORKFLOW, "a": text}), host_id="7"
        )
        harness.lists["acme"] = [replace(summary, repository=replace(summary.repository, owner_id=owner_id))]
        await harness.poll()

    await push("trusted", "500")
    assert not is_withheld(harness)
    await push("taken over", "666")
    assert is_withheld(harness)
    await harness.service.add("github.com/acme/app", "", "", None, confirms_owner=True)
    await push("confirmed", "666")
    assert not is_withheld(harness)
    [repository] = harness.replica.coterie.repositories
    assert repository.mode == "discovered"
