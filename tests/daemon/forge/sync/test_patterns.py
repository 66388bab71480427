"""Tests patterns against the fake forges. The simulator covers machines that disagree."""

import shutil
from collections.abc import AsyncGenerator, Generator
from dataclasses import dataclass, replace
from pathlib import Path

import pytest

from coterie.cluster.health_checks import _check_added
from coterie.cluster.repository_records import save_repository
from coterie.cluster.triggers.views import AddOptions, PatternView, TriggerServices
from coterie.cluster.workflow_modes import read_modes
from coterie.forge.sync.locations import parse_pattern
from coterie.forge.sync.pattern_service import RECREATED
from coterie_protocols.errors import NotAllowed, UserError
from daemon.forge.sync.test_shared_repositories import Team
from support.fake_forge.apps import create_app
from support.fake_forge.forge import FakeForge, make_json_reply
from support.fake_forge.server import serve_forge
from support.repository_harness import RepositoryHarness
from support.servers import LAPTOP, SERVER

pytestmark = pytest.mark.slow

ON_ALL_FORGES = pytest.mark.parametrize("forge", ["github", "gitea", "forgejo"], indirect=True)


@dataclass
class Organization:
    forge: FakeForge
    member: RepositoryHarness

    def create(self, name: str, **attributes: object) -> None:
        state = self.forge.state
        if state.repos.pop(f"acme/{name}", None):
            shutil.rmtree(state.git_root / f"acme/{name}.git")
        state.push(f"acme/{name}", {"a": "1"}, **{"private": True, "id": 2000 + state.pushes, **attributes})

    async def add_pattern(
        self, wildcard: str = "*", token: str = "", auto: bool | None = None, shared: bool = False, **options
    ) -> PatternView:
        """Do what the command does, but leave the token and the options of each repository to the pattern."""
        url, is_migration = f"{self.forge.url}/acme/{wildcard}", options.pop("is_migration", False)
        view = await self.member.service.add_pattern(url, token, AddOptions(**options), auto, shared, is_migration)
        for url in view.selected.values():
            await self.member.service.add(url, "", "", None)
        return view

    def list_added(self) -> list[str]:
        return [item.name.rpartition("/")[2] for item in self.member.replica.coterie.repositories]

    async def scan(self) -> dict[str, str]:
        await self.member.service.patterns.scan()
        waiting = (item for pattern in self.member.service.list_patterns() for item in pattern.waiting)
        return {item.repository.rpartition("/")[2]: item.reason for item in waiting}


@pytest.fixture
def forge(request: pytest.FixtureRequest, tmp_path: Path) -> Generator[FakeForge]:
    forge = FakeForge(getattr(request, "param", "github"))
    forge.state.git_root = tmp_path / "git"
    forge.tokens |= {"first-token", "second-token"}
    forge.state.push("acme/app", {"a": "1"}, private=True)
    with serve_forge(forge):
        yield forge
    assert forge.validation_errors == []


@pytest.fixture
async def acme(forge: FakeForge, tmp_path: Path) -> AsyncGenerator[Organization]:
    environment = {name: value for name, value in forge.get_environment().items() if "TOKEN" not in name}
    member = RepositoryHarness(tmp_path, environment if forge.kind == "github" else {})
    member.service.audit_added = None
    async with member.start():
        yield Organization(forge, member)


@ON_ALL_FORGES
async def test_a_new_repository_waits_for_an_admin_and_then_gets_the_patterns_options(acme: Organization) -> None:
    service = acme.member.service
    acme.create("old", archived=True)
    acme.create("site")
    await acme.add_pattern("A*", "first-token", default_permissions="write", workflows=("ci.yml",))
    acme.create("api")
    assert await acme.scan() == {"api": "it is new"}
    assert (await acme.add_pattern("a*", "second-token")).waiting, "replacing a token admits nothing"
    assert acme.list_added() == ["app"]
    [check] = _check_added(TriggerServices(None, None, service))
    assert check.value.endswith("/acme/api: waiting for an admin")

    acme.member.restart()
    service = acme.member.service
    service.audit_added = None
    [waiting] = service.list_patterns()[0].waiting
    view = await service.add(waiting.command.removeprefix("coterie repository add "), "", "", None)
    assert (await service.find_access(view.id)).token.value == "second-token"
    assert (view.default_permissions, service.list_patterns()[0].waiting) == ("write", ())
    assert read_modes(acme.member.peer.node, view.id) == {"*": "off", "ci.yml": "run"}


async def test_auto_adds_only_new_private_repositories_that_are_not_forks(acme: Organization) -> None:
    await acme.add_pattern(token="first-token", auto=True, shared=True, is_migration=True)
    acme.create("api")
    acme.create("fork", fork=True)
    acme.create("public", private=False)
    assert await acme.scan() == {"fork": "it is a fork", "public": "it is public"}
    api, _ = acme.member.service.list_repositories()
    assert (acme.list_added(), api.is_shared, api.runs_all_workflows) == (["api", "app"], True, False)


async def test_a_recreated_repository_waits_and_a_removed_one_stays_removed(acme: Organization) -> None:
    service = acme.member.service
    await acme.add_pattern(token="first-token", auto=True)
    acme.create("api")
    acme.create("public", private=False)
    await acme.scan()
    for name in ("api", "public"):
        await service.remove(f"acme/{name}", is_local=False)
    acme.forge.state.repos["acme/public"].private = True
    acme.create("app")
    assert await acme.scan() == {"app": RECREATED}

    await service.remove("acme/*", is_local=False)
    assert (service.list_patterns(), acme.list_added()) == ((), ["app"])
    assert len(list(service.added.entries)) == 1, "the pattern's token is deleted"
    acme.create("api")
    view = await acme.add_pattern(token="first-token", auto=True)
    assert (view.selected, [name.rpartition("/")[2] for name in view.removed]) == ({}, ["public"])
    assert await acme.scan() == {"api": RECREATED, "app": RECREATED}
    await service.add(f"{acme.forge.url}/acme/public", "", "", None)
    await acme.scan()
    assert acme.list_added() == ["app", "public"]


async def test_auto_adds_nothing_that_has_changed_since_the_listing(
    acme: Organization, monkeypatch: pytest.MonkeyPatch
) -> None:
    await acme.add_pattern(token="first-token", auto=True)
    acme.create("api")
    commands = type(acme.member.service.commands)
    add = commands.add

    async def publish_first(*arguments, **options):
        acme.forge.state.repos["acme/api"].private = False
        return await add(*arguments, **options)

    monkeypatch.setattr(commands, "add", publish_first)
    assert "it changed" in (await acme.scan())["api"]
    assert acme.list_added() == ["app"]


async def test_the_narrowest_pattern_decides_and_another_owner_of_the_name_gets_nothing(acme: Organization) -> None:
    await acme.add_pattern(token="first-token", auto=True)
    await acme.add_pattern("web-*", "first-token")
    acme.create("web-shop")
    assert await acme.scan() == {"web-shop": "it is new"}
    acme.create("api")
    acme.forge.state.accounts["acme"] = 999
    await acme.scan()
    assert acme.list_added() == ["app"]
    assert "now belongs to another account" in acme.member.service.list_patterns()[0].problems[0]


async def test_a_shared_pattern_is_scanned_by_servers_but_changed_only_by_admins(
    forge: FakeForge, tmp_path: Path
) -> None:
    team = Team(tmp_path, forge)
    async with team.open() as admin:
        await Organization(forge, admin).add_pattern("a*", "first-token", shared=True)
        await team.share(admin, token="second-token")
        [record] = admin.given.list_secrets()
        assert "acme/a*" in admin.service.added.shared.describe(record).fix
    async with team.open(SERVER) as server:
        acme = Organization(forge, server)
        acme.create("api")
        assert (
            server.service.added.get_given_entry(server.service.patterns.list_removable()[0].id).token == "second-token"
        )
        for command in (
            acme.add_pattern,
            lambda: server.service.remove("acme/a*", is_local=False),
        ):
            with pytest.raises(NotAllowed, match="only an admin"):
                await command()
        await server.service.add(f"{forge.url}/acme/app", "", "", None)
        with pytest.raises(UserError, match="was not found"):
            await server.service.add(f"{forge.url}/acme/api", "", "", None)
    async with team.open(LAPTOP, own_token=True) as laptop:
        requests = len(forge.requests)
        await laptop.service.patterns.scan()
        assert len(forge.requests) == requests
    async with team.open() as admin:
        for name in ("acme/app", "acme/a*"):
            await admin.service.remove(name, is_local=False)
        assert admin.given.records.read_all() == {}


@pytest.mark.parametrize("kind", ["orgs", "users"])
async def test_a_pattern_works_with_a_github_app(acme: Organization, kind: str) -> None:
    acme.forge.routes[f"GET /{kind}/{{name}}/installation"] = lambda _: make_json_reply({"id": 77})
    acme.member.restart(app=create_app(acme.forge))
    await acme.add_pattern(auto=True, shared=True)
    acme.create("api")
    assert await acme.scan() == {}
    assert [item.is_shared for item in acme.member.service.list_repositories()] == [True, True]
    assert [record.name for record in acme.member.given.list_secrets()] == ["app"]


@ON_ALL_FORGES
async def test_the_url_of_an_organization_suggests_its_pattern(acme: Organization) -> None:
    with pytest.raises(UserError, match="names an organization or a user") as error:
        await acme.member.service.add(f"{acme.forge.url}/acme", "", "first-token", None)
    assert f"'{acme.forge.url}/acme/*'" in error.value.hint


@pytest.mark.parametrize(
    ("text", "web", "name"),
    [
        ("Acme/*", "https://github.com", "github.com/acme/*"),
        ("git.example.org/acme/web-*", "https://git.example.org", "git.example.org/acme/web-*"),
        (
            "http://git.example.org:3000/git/acme/*/",
            "http://git.example.org:3000/git",
            "git.example.org:3000/git/acme/*",
        ),
        ("git@git.example.org:acme/*.git", "https://git.example.org", "git.example.org/acme/*"),
    ],
)
def test_a_pattern_is_written_like_a_repository(text: str, web: str, name: str) -> None:
    host, parsed = parse_pattern(text, {})
    assert (host.web, parsed) == (web, name)


@pytest.mark.parametrize(
    "text", ["*", "*/*", "*/app", "github.com/*", "acme/app", "*.org/acme/*", "acme/[a]*", "/srv/*"]
)
def test_an_invalid_pattern_is_refused(text: str) -> None:
    with pytest.raises(UserError, match="invalid"):
        parse_pattern(text, {})


@ON_ALL_FORGES
async def test_a_mirror_always_waits(acme: Organization) -> None:
    acme.create("first", mirror=True)
    await acme.add_pattern(token="first-token", auto=True)
    acme.create("later", mirror=True)
    waiting = await acme.scan()
    assert waiting.keys() == {"first", "later"}
    assert all(reason.startswith("it is a mirror") for reason in waiting.values())
    assert acme.list_added() == ["app"]
    await acme.member.service.add(f"{acme.forge.url}/acme/first", "", "", None)
    assert (await acme.scan()).keys() == {"later"}
    assert acme.member.service.list_patterns()[0].problems == ()


async def test_doctor_names_the_mirrors_that_a_pattern_has_added(acme: Organization) -> None:
    service = acme.member.service
    await acme.add_pattern(token="first-token", auto=True)
    acme.create("api")
    await acme.scan()
    for repository in acme.forge.state.repos.values():  # release 0.5.0 did not read this
        repository.mirror = True
    await acme.add_pattern(token="second-token")
    await acme.scan()
    assert len(list(_check_added(TriggerServices(None, None, service)))) == 2
    await service.remove("acme/app", is_local=False)
    await service.add(f"{acme.forge.url}/acme/app", "", "", None)
    await acme.scan()
    [check] = _check_added(TriggerServices(None, None, service))
    assert "/acme/api, whose upstream" in check.value


async def test_a_migration_learns_the_secrets_that_all_private_repositories_get(acme: Organization) -> None:
    acme.forge.state.organization_secrets = {"ALL": "all", "PRIVATE": "private", "SOME": "selected"}
    view = await acme.add_pattern(token="first-token", is_migration=True)
    assert view.owner_secrets == ("ALL", "PRIVATE")


@pytest.mark.parametrize("can_read", [True, False])
async def test_a_shared_token_is_replaced_for_other_owners_too(acme: Organization, can_read: bool) -> None:
    service = acme.member.service
    acme.forge.state.push("labs/app", {"a": "1"}, private=True)
    await acme.add_pattern(token="first-token", shared=True)
    await service.add_pattern(f"{acme.forge.url}/labs/*", "first-token", AddOptions(), None, True, False)
    await service.add(f"{acme.forge.url}/labs/app", "", "", None)
    [note] = (await acme.add_pattern(token="second-token")).notes
    assert "add --shared" in note
    if not can_read:
        del acme.forge.state.repos["labs/app"]
    notes = (await acme.add_pattern(token="second-token", shared=True)).notes
    outcome = "has the new token" if can_read else "keeps the old token"
    assert any(f"labs/* {outcome}" in note for note in notes), notes
    tokens = [entry.token for entry in service.added.shared.entries.values()]
    assert tokens.count("first-token") == (0 if can_read else 2)


async def test_former_names_outlast_a_removal(acme: Organization) -> None:
    service = acme.member.service
    await acme.add_pattern(token="first-token", auto=True)
    [app] = acme.member.replica.coterie.repositories
    former = f"{app.hosted_owner}/old"
    await save_repository(acme.member.peer.node, replace(app, former_names=former))
    await service.remove("acme/app", is_local=False)
    acme.create("old")
    assert await acme.scan() == {"old": RECREATED}
    await service.add(f"{acme.forge.url}/acme/app", "", "", None)
    assert acme.member.replica.coterie.repositories.get(app.id).former_names == former
