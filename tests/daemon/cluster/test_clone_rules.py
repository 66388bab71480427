"""Rules for a clone's directory never seem to protect a shared secret of its origin."""

from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path

import pytest
from trio.testing import MockClock

from coterie.cluster.repository_records import delete_repository, save_repository
from coterie.cluster.secrets.clone_rules import find_exposed_origin
from coterie.cluster.secrets.views import EnvironmentView
from coterie_protocols.errors import UserError
from coterie_protocols.scheduling.repositories import Repository, derive_watched_id
from coterie_protocols.workflow.authority.environment_rules import EnvironmentRules
from daemon.cluster.test_shared_values import ADMIN, APP, Team
from support.git_repository import WorkTree


@pytest.mark.parametrize(
    ("origin", "is_refused"), [(APP.name, True), ("git.example.org/acme/web", False), ("", False), (None, True)]
)
async def test_rules_for_a_clone_and_a_shared_secret_exclude_each_other_in_any_order(
    tmp_path: Path, origin: str | None, is_refused: bool, autojump_clock: MockClock
) -> None:
    directory = tmp_path / "clone"
    if origin is not None:  # otherwise, the daemon cannot see the directory
        work = WorkTree.create(directory)
        if origin:
            work.git("remote", "add", "origin", f"https://{origin}.git")
    rules = EnvironmentView("prod", str(directory), ("main",), (), ())

    def expect():
        return pytest.raises(UserError, match=f"in pushes to {APP.name}") if is_refused else nullcontext()

    async with Team(tmp_path).start(ADMIN) as admin:
        await save_repository(admin.shared.node, APP)
        shared, local = admin.shared, admin.shared.local.environments
        local.set("prod", str(directory), EnvironmentRules(("main",)))
        with expect():
            await shared.set_value("secret", APP.name, "prod", "KEY", "value")
        local.remove("prod", str(directory))
        await shared.set_value("secret", APP.name, "prod", "KEY", "value")
        with expect():
            shared.require_local_rules_allowed(str(directory), "prod", rules)

        await shared.set_environment(replace(rules, repository=APP.name))
        shared.require_local_rules_allowed(str(directory), "prod", rules)
        local.set("prod", str(directory), EnvironmentRules(("main",)))
        with expect():
            await shared.remove("environment", APP.name, "prod")


@pytest.mark.parametrize(
    ("remote", "url"),
    [
        ("origin", "https://git.example.org/acme/NAME.git"),
        ("origin", "ssh://git@git.example.org:2222/acme/NAME.git"),
        ("origin", "git@ssh-alias:acme/NAME.git"),
        ("upstream", "https://git.example.org/acme/NAME.git"),
    ],
)
@pytest.mark.parametrize("name", ["app", "web"])
def test_a_clone_is_recognized_by_any_remote_and_through_other_clones(
    tmp_path: Path, remote: str, url: str, name: str
) -> None:
    work = WorkTree.create(tmp_path / "clone")
    work.git("remote", "add", remote, url.replace("NAME", name))
    second = WorkTree.create(tmp_path / "second")
    second.git("remote", "add", "origin", str(work.directory))
    for clone in (work, second):
        assert find_exposed_origin(str(clone.directory), [APP], lambda *_: True) == (APP if name == "app" else None)


@pytest.mark.parametrize("scope", ["{directory}", "git.example.org/acme/tool"])
async def test_local_rules_and_a_shared_secret_of_a_watched_directory_exclude_each_other_in_any_order(
    tmp_path: Path, scope: str, autojump_clock: MockClock
) -> None:
    scope = scope.format(directory=tmp_path)
    rules = EnvironmentView("prod", scope, (), (), (), protected=True)
    async with Team(tmp_path).start(ADMIN) as admin:
        shared, local, me = admin.shared, admin.shared.local.environments, admin.shared.node.me
        id_ = derive_watched_id(me, str(tmp_path))
        await save_repository(shared.node, Repository(id_, "acme/tool", "watched", "directory", "acme/tool", member=me))
        advice = f"environment set prod --repository {id_} --shared"
        local.set("prod", scope, EnvironmentRules(protected=True))
        with pytest.raises(UserError) as refusal:
            await shared.set_value("secret", "acme/tool", "prod", "KEY", "value")
        assert advice in refusal.value.hint
        local.remove("prod", scope)
        await shared.set_value("secret", "acme/tool", "prod", "KEY", "value")
        with pytest.raises(UserError, match="would not protect"):
            shared.require_local_rules_allowed(scope, "prod", rules)
        shared.require_local_rules_allowed(f"{scope}-other", "prod", rules)

        await shared.set_environment(replace(rules, repository=id_))
        shared.require_local_rules_allowed(scope, "prod", rules)
        local.set("prod", scope, EnvironmentRules(protected=True))
        with pytest.raises(UserError, match="would not protect"):
            await shared.remove("environment", id_, "prod")


async def test_removing_a_repository_and_adding_it_again_separates_no_secret_from_its_rules(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    rules = EnvironmentView("prod", APP.name, ("main",), (), ())
    async with Team(tmp_path).start(ADMIN) as admin:
        shared = admin.shared
        await save_repository(shared.node, APP)
        await shared.set_value("secret", APP.name, "prod", "KEY", "value")
        await delete_repository(shared.node, APP.id)
        with pytest.raises(UserError, match="once it is added again"):
            shared.require_local_rules_allowed(APP.name, "prod", rules)
        await save_repository(shared.node, replace(APP, id="recreated"))  # the old ID cannot return
        shared.require_local_rules_allowed(APP.name, "prod", rules)
