"""Tests `coterie repository add --shared` against the fake GitHub. The simulator covers several live machines."""

import socket
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import httpx
import pytest
import trio
import trio.testing

from coterie.app.sharing import check_sharing
from coterie.cluster.repository_records import save_repository
from coterie.cluster.secrets.shared_store import SharedStore
from coterie.forge.sync.added_poller import read_pollers
from coterie.forge.sync.webhook import compute_signature
from coterie.settings.reloader import SettingsReloader
from coterie.settings.sharing import SharedSettings
from coterie_protocols.errors import NotAllowed, UserError
from coterie_protocols.sync.messages import VERSION
from daemon.forge.sync.test_added_on_github import github  # noqa: F401
from protocols.builders import key
from support.fake_forge.apps import create_app
from support.fake_forge.forge import FakeForge
from support.git_repository import WorkTree
from support.repository_harness import RepositoryHarness
from support.servers import LAPTOP, SERVER, build_history, continue_history
from support.service_harness import ServiceHarness

pytestmark = pytest.mark.slow


class Team:
    """An admin, a server and a laptop, which run one after another."""

    def __init__(self, directory: Path, forge: FakeForge) -> None:
        self.directory, self.forge, self.history = directory, forge, build_history()
        self.environment = {name: value for name, value in forge.get_environment().items() if "TOKEN" not in name}
        forge.tokens |= {"first-token", "second-token"}
        forge.state.push("acme/site", {"a": "1\n"}, private=True)

    @asynccontextmanager
    async def open(self, number: int = 1, own_token: bool = False, **settings) -> AsyncGenerator[RepositoryHarness]:
        directory = self.directory / str(number)
        node = ServiceHarness(directory / "node", self.history, number, version=VERSION)
        environment = self.forge.get_environment() if own_token else self.environment
        member = RepositoryHarness(directory, environment, node=node, **settings)
        async with member.start():
            yield member
        continue_history(self.history, node.peer_harness)

    async def share(self, member: RepositoryHarness, name: str = "app", token: str = ""):
        return await member.service.add(f"{self.forge.url}/acme/{name}", "", token, None, is_shared=True)

    async def list_tokens(self, number: int, **options) -> dict[str, str]:
        async with self.open(number, **options) as member:
            ids = [repository.id for repository in member.replica.coterie.repositories]
            found = [await member.service.find_access(id_) for id_ in ids]
        return {access.repository.full_name: access.token.value for access in found if access}


@pytest.fixture
def team(tmp_path: Path, github: FakeForge) -> Team:  # noqa: F811
    return Team(tmp_path, github)


async def test_a_shared_token_is_typed_once_and_reaches_only_servers(team: Team) -> None:
    async with team.open() as admin:
        assert (await team.share(admin, token="first-token")).is_shared
        await team.share(admin, "site")
        [record] = admin.given.list_secrets()
        assert admin.given.get_recipients(record) == {key(1).peer_id, key(SERVER).peer_id}
        assert SharedStore(admin.replica, key(1)).records.read_all() == {}, "no job can name it"
    assert await team.list_tokens(SERVER, own_token=True) == {"acme/app": "first-token", "acme/site": "first-token"}
    assert await team.list_tokens(LAPTOP, own_token=True) == {}
    async with team.open(SERVER) as server:
        await server.service.add(f"{team.forge.url}/acme/app", "", "", None, comment_commands=True)
    assert not any(b"first-token" in path.read_bytes() for path in team.directory.rglob("*.json"))
    assert not any(b"first-token" in event.data for event in team.history.events)


async def test_one_command_replaces_a_token_where_the_new_one_works(team: Team) -> None:
    team.forge.state.push("acme/gone", {"a": "1\n"}, private=True)
    async with team.open() as admin:
        for name in ("app", "site", "gone"):
            await team.share(admin, name, "first-token")
        del team.forge.state.repos["acme/gone"]
        notes = (await team.share(admin, token="second-token")).notes
        assert any("acme/gone keeps the old token" in note for note in notes)
        assert len(admin.given.list_secrets()) == 2
        await admin.service.remove("acme/gone", is_local=False)
        assert len(admin.given.list_secrets()) == 1
    assert await team.list_tokens(SERVER) == {"acme/app": "second-token", "acme/site": "second-token"}


async def test_a_machines_own_token_is_shared_only_on_request_and_wins_there(team: Team) -> None:
    async with team.open(own_token=True) as admin:
        await admin.service.add(f"{team.forge.url}/acme/site", "", "", None)
        assert admin.given.records.read_all() == {}
        assert "including the token from G" in (await team.share(admin)).notes[0]
    assert await team.list_tokens(SERVER) == {"acme/app": "token"}
    async with team.open(SERVER) as server:
        await server.service.add(f"{team.forge.url}/acme/app", "", "second-token", None)
    assert await team.list_tokens(SERVER) == {"acme/app": "second-token"}


async def test_a_shared_token_goes_only_to_its_host(team: Team) -> None:
    async with team.open() as admin:
        view = await team.share(admin, token="first-token")
    async with team.open(LAPTOP) as laptop:
        record = laptop.replica.coterie.repositories.get(view.id)
        await save_repository(laptop.peer.node, replace(record, server_url="https://elsewhere.invalid"))
    async with team.open(SERVER) as server:
        assert server.service.added.find_entry(record).location == team.forge.url
    async with team.open() as admin:
        [share] = (item for item in admin.given.records.read_all().values() if item.kind == "variable")
        await admin.given.put(share, share.content.replace(team.forge.url, "https://elsewhere.invalid"))
    async with team.open(SERVER) as server:
        assert server.service.added.find_entry(record) is None


async def test_a_server_uses_a_shared_app_until_it_loses_its_role(team: Team) -> None:
    app = create_app(team.forge)
    async with team.open(own_token=True, app=app) as admin:
        view = await team.share(admin)
        assert [record.name for record in admin.given.list_secrets()] == ["app"], "a personal token stays private"
        admin.restart(app=create_app(team.forge))
        with pytest.raises(UserError, match="can use only one"):
            await team.share(admin, "site")
    async with team.open(SERVER, own_token=True) as server:
        assert server.service.clients.app.export_key() == app.export_key()
        assert (await server.service.find_access(view.id)).token.value != "token"
        await server.poll()
        assert server.replica.me in read_pollers(server.peer.node, server.replica.coterie.repositories.get(view.id))
    async with team.open() as admin:
        await admin.peer.set_roles(key(SERVER).peer_id, frozenset({"submit", "work"}))
    async with team.open(SERVER, own_token=True) as server:
        await server.poll()
        assert (server.service.clients.app, await server.service.find_access(view.id)) == (None, None)
        assert server.replica.me not in read_pollers(server.peer.node, server.replica.coterie.repositories.get(view.id))


async def test_what_cannot_be_shared_is_refused(team: Team, tmp_path: Path) -> None:
    team.forge.state.push("acme/public", {"a": "1\n"})
    WorkTree.create(tmp_path / "work").commit({"a": "1"})
    async with team.open() as admin:
        with pytest.raises(UserError, match="no token to share"):
            await admin.service.add(str(tmp_path / "work"), "", "", None, is_shared=True)
        with pytest.raises(UserError, match="has no token for"):
            await team.share(admin, "public")
        assert not list(admin.replica.coterie.repositories)
        await team.share(admin, token="first-token")
    async with team.open(SERVER) as server:
        with pytest.raises(NotAllowed, match="only an admin"):
            await team.share(server, "site", "second-token")
        with pytest.raises(NotAllowed, match="only an admin"):
            await server.service.remove("acme/app", is_local=False)


async def test_doctor_names_a_single_machine_once(team: Team, tmp_path: Path) -> None:
    (config := tmp_path / "coterie.yaml").write_text("notify: https://alerts.example.org/hook")
    async with team.open() as admin:

        def check() -> list:
            return list(check_sharing(admin.service.added.shared, settings))

        settings = SharedSettings(admin.given, SettingsReloader(config, {}))
        for name in ("app", "site"):
            await admin.service.add(f"{team.forge.url}/acme/{name}", "", "first-token", None)
        [single] = check()
        assert all(text in single.value for text in ("acme/app", "acme/site", "notify"))
        assert all(text in single.fix for text in ("invite --server", "add URL --shared", "set --shared notify"))
        assert single.fix.count("invite --server") == 1
        for name in ("app", "site"):
            await team.share(admin, name)
        await settings.change("notify", ["https://alerts.example.org/hook"])
        voter, single = sorted(check(), key=lambda item: "polling" in item.value)
        assert "alone: deployments" in voter.value
        assert admin.replica.members.get_name(key(SERVER).peer_id) in single.value
        assert single.fix == "add a server with `coterie invite --server`"
        await admin.peer.set_roles(key(LAPTOP).peer_id, frozenset({"server", "submit", "vouch", "work"}))
        assert check() == [voter]
        assert (voter.level, "coterie recovery new" in voter.fix) == ("warn", True)
        await admin.peer.create_recovery_key(key(9).peer_id)
        assert "admin access" not in check()[0].value


async def test_the_webhook_follows_its_secret_without_a_restart(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = f"127.0.0.1:{listener.getsockname()[1]}"
    member = RepositoryHarness(tmp_path, webhook=address)

    async def deliver(secret: str) -> int:
        await trio.testing.wait_all_tasks_blocked()
        headers = {"x-gitea-signature": compute_signature(secret.encode(), b"{}")}
        async with httpx.AsyncClient(trust_env=False, verify=False) as http:
            return (await http.post(f"http://{address}", content=b"{}", headers=headers)).status_code

    async with member.start(), trio.open_nursery() as nursery:
        nursery.start_soon(member.service.run)
        for old, new in (("", "first"), ("first", "second")):
            member.service.set_webhook_secret(new)
            assert (await deliver(old), await deliver(new)) == (401, 202)
        member.service.set_webhook_secret("")
        with pytest.raises(httpx.ConnectError):
            await deliver("second")
        nursery.cancel_scope.cancel()


async def test_the_token_of_a_removed_repository_stays_on_the_list_to_rotate(team: Team) -> None:
    async with team.open() as admin:
        view = await team.share(admin, token="first-token")
        await admin.service.remove("acme/app", is_local=False)
        [record] = admin.given.list_readable_by(key(SERVER).peer_id)
        assert admin.service.added.shared.describe(record).name == f"an earlier token for {view.repository}"
        assert admin.given.list_readable_by(key(LAPTOP).peer_id) == []
