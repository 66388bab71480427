"""A repository that gets a new ID cannot use an environment without the rules that it had."""

from dataclasses import replace
from pathlib import Path

import pytest
from trio.testing import MockClock

from coterie.cluster.health_checks import HealthChecks
from coterie.cluster.repository_records import delete_repository, save_repository
from coterie.cluster.secrets.views import EnvironmentView
from coterie.source.git.repository_names import build_repository_facts
from coterie_protocols.scheduling.repositories import Repository
from coterie_protocols.workflow.run_metadata import RunMetadata
from daemon.cluster.test_shared_values import ADMIN, APP, FETCHED, PUSH, Member, Team
from protocols.builders import key

FORGE = replace(APP, full_name="acme/app")
RECREATED = replace(FORGE, id="new-id")
DIRECTORY = Repository("dir-id", "acme/app", "added", "directory", "acme/app", "/srv/app", member=key(ADMIN).peer_id)
WATCHED = replace(DIRECTORY, id="watch-id", mode="watched", url="")


async def push(member: Member, repository: Repository, branch: str = "side") -> tuple[str, dict[str, str]]:
    """Return why a pushed commit's job may not use `prod`, and otherwise its secrets."""
    request = replace(PUSH, git=RunMetadata(ref=f"refs/heads/{branch}"), repositories=(repository.bound_name,))
    return member.start_job(await member.submit(request, replace(repository.build_provenance(), is_fetched=True)))


async def restrict(admin: Member, repository: str, *branches: str) -> None:
    await admin.shared.set_environment(EnvironmentView("prod", repository, branches, (), ()))


@pytest.mark.parametrize(
    ("history", "new"),
    [
        ((FORGE, None), RECREATED),
        ((replace(FORGE, mode="discovered"), replace(FORGE, mode="discovered", state="deleted")), RECREATED),
        ((replace(FORGE, name="git.example.org/acme/old", full_name="acme/old"), FORGE, None), RECREATED),
        ((WATCHED, None), DIRECTORY),
        ((WATCHED, None), RECREATED),
        ((DIRECTORY, None), replace(DIRECTORY, id="moved-id", url="/srv/moved")),
        ((FORGE,), WATCHED),
    ],
    ids=["recreated", "deleted", "renamed", "watched", "hosted", "moved", "clone"],
)
async def test_a_repository_with_a_new_id_cannot_use_an_environment_without_its_rules(
    tmp_path: Path, history: tuple[Repository | None, ...], new: Repository, autojump_clock: MockClock
) -> None:
    old, *changes = history
    async with Team(tmp_path).start(ADMIN) as admin:
        peer = admin.harness.service.peer
        await save_repository(peer.node, old)
        await restrict(admin, old.name, "main")
        await admin.shared.set_value("secret", "", "prod", "KEY", "everywhere")
        admin.harness.service.values.secrets.set("TOKEN", "prod", "local")
        for change in changes:
            await (save_repository(peer.node, change) if change else delete_repository(peer.node, old.id))
        await save_repository(peer.node, new)
        await restrict(admin, "", "**")
        denial, secrets = await push(admin, new)
        assert ("is closed" in denial, secrets) == (True, {})
        assert [name for rules in admin.shared.list_environments() for name in rules.closes] == [new.bound_name]
        assert not admin.shared.has("environment", new.id, "prod")
        checks = HealthChecks(admin.harness.service, sharing=admin.shared).run_checks().checks
        assert sum("is closed" in check.value for check in checks) == 1
        await restrict(admin, denial.partition("--repository ")[2].partition("`")[0], "main")
        assert "restricted to the branch main" in (await push(admin, new))[0]
        assert await push(admin, new, "main") == ("", {"KEY": "everywhere", "TOKEN": "local"})
        assert not any(rules.closes for rules in admin.shared.list_environments())


@pytest.mark.parametrize("old", [FORGE, WATCHED])
async def test_removing_the_old_rules_leaves_those_for_all_repositories(
    tmp_path: Path, old: Repository, autojump_clock: MockClock
) -> None:
    other = replace(FORGE, id="other-id", name="example.com/acme/app")
    async with Team(tmp_path).start(ADMIN) as admin:
        peer = admin.harness.service.peer
        await save_repository(peer.node, old)
        await restrict(admin, "", "main")
        await restrict(admin, old.name, "**")
        await delete_repository(peer.node, old.id)
        for repository in (RECREATED, other):
            await save_repository(peer.node, repository)
        assert bool((await push(admin, other, "main"))[0]) == (old is WATCHED), "a directory's name has no host"
        await admin.shared.remove("environment", old.name, "prod")
        assert "restricted to the branch main" in (await push(admin, RECREATED))[0]


@pytest.mark.parametrize("old", [FORGE, DIRECTORY])
async def test_a_removed_repository_keeps_its_environments_closed_and_its_secrets_unused(
    tmp_path: Path, old: Repository, autojump_clock: MockClock
) -> None:
    async with Team(tmp_path).start(ADMIN) as admin:
        peer = admin.harness.service.peer
        await save_repository(peer.node, old)
        await restrict(admin, old.name, "main")
        await admin.shared.set_value("secret", old.name, "", "TOKEN", "shared")
        await delete_repository(peer.node, old.id)
        from_clone = replace(PUSH, git=PUSH.git | build_repository_facts((old.bound_name,)))
        assert "is closed" in admin.start_job(await admin.submit(from_clone))[0]
        assert await push(admin, old, "main") == ("", {})
        assert [value.is_orphaned for value in admin.shared.list_values("secret")] == [True]
        await save_repository(peer.node, old)
        assert await push(admin, old, "main") == ("", {"TOKEN": "shared"})


async def test_the_jobs_machine_closes_the_environment_for_a_run_of_the_old_id(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    async with Team(tmp_path).start(ADMIN) as admin:
        peer = admin.harness.service.peer
        await save_repository(peer.node, FORGE)
        await restrict(admin, FORGE.name, "main")
        run = await admin.submit(provenance=FETCHED)
        await delete_repository(peer.node, FORGE.id)
        await save_repository(peer.node, RECREATED)
        await restrict(admin, FORGE.name, "next")
        assert [rules.branches for rules in admin.shared.list_environments()] == [("next",)]
        assert "is closed" in admin.start_job(run)[0]
