"""Tests `coterie config set --shared`: which settings and values are accepted, and which machines get them."""

import json
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from coterie.cluster.secrets.given_values import SERVERS, GivenValues
from coterie.settings.model import Live, list_marked
from coterie.settings.reloader import SettingsReloader
from coterie.settings.settings import get_settings_model
from coterie.settings.shared_settings import list_shareable
from coterie.settings.sharing import SharedSettings
from coterie_protocols.errors import NotAllowed, NotFound, UserError
from coterie_protocols.sync.messages import VERSION
from coterie_protocols.workflow.secrets.shared_values import SharedRecord
from support.peer_harness import PeerHarness
from support.servers import LAPTOP, SERVER, build_history, continue_history

pytestmark = pytest.mark.slow

URL = "https://ci.example.org"
VALUES = {
    "notify": "{url: 'https://alerts.example.org/hidden', secret: hidden}",
    "pings.coterie": "https://ping.example.org/hidden",
    "pings.schedules.nightly": "https://ping.example.org/hidden2",
    "run_links.url": URL,
    "run_links.sign_in": "{forge: 'https://git.example.org', client_id: x, client_secret: hidden}",
    "webhook_secret": "hidden",
    "action_url": "https://ci:hidden@git.example.org",
}


class Team:
    def __init__(self, directory: Path) -> None:
        self.file, self.history = directory / "coterie.yaml", build_history()

    @asynccontextmanager
    async def open(self, number: int = 1, local: str = "") -> AsyncGenerator[SharedSettings]:
        self.file.write_text(local)
        member = PeerHarness(self.history, number, version=VERSION)
        async with member.start():
            settings = SharedSettings(GivenValues(member.peer.node, member.key), SettingsReloader(self.file, {}))
            settings.refresh()
            yield settings
        continue_history(self.history, member)

    async def share_all(self) -> None:
        async with self.open() as admin:
            for name, value in VALUES.items():
                await admin.change(name, [value])


@pytest.fixture
def team(tmp_path: Path) -> Team:
    return Team(tmp_path)


def get_states(settings: SharedSettings) -> dict[str, str]:
    return {item.name: item.state for item in settings.get_view().settings}


def test_only_the_settings_of_a_team_can_be_shared_and_none_needs_a_restart() -> None:
    names = {"notify", "pings", "run_links.url", "run_links.sign_in", "webhook_secret", "action_url"}
    assert set(list_shareable()) == names
    assert {name.partition(".")[0] for name in names} <= set(list_marked(get_settings_model(), *Live))


async def test_secrets_in_settings_reach_only_the_machines_that_need_them(team: Team) -> None:
    await team.share_all()
    assert not any(b"hidden" in event.data for event in team.history.events)
    async with team.open(SERVER, "run_links: {address: '127.0.0.1:1'}") as server:
        current = server.reloader.current
        assert set(get_states(server).values()) == {"applied"}
        assert (current.run_links.url, current.run_links.address) == (URL, "127.0.0.1:1")
        assert current.run_links.sign_in.client_secret == current.webhook_secret == "hidden"
        assert (current.pings.coterie is not None, list(current.pings.schedules)) == (True, ["nightly"])
        assert current.notify[0].to_target().problem is None
        assert "hidden" not in json.dumps(server.get_view().values)
        assert server.reloader.get_status().restart_needed == ()
    async with team.open(LAPTOP) as laptop:
        assert [name for name, state in get_states(laptop).items() if state != "unused"] == ["action_url"]
        assert (laptop.reloader.current.action_url, laptop.reloader.current.notify) == (VALUES["action_url"], ())
        readable = [record.name for record in laptop.values.list_secrets() if laptop.values.read(record)]
        assert readable == ["setting action_url"]
        with pytest.raises(NotAllowed):
            await laptop.change("notify", [URL])


async def test_a_local_value_wins_until_it_is_removed(team: Team) -> None:
    await team.share_all()
    async with team.open(SERVER, "action_url: ''") as server:
        seen = []
        server.reloader.subscribe(("action_url",), lambda settings: seen.append(settings.action_url))
        assert (get_states(server)["action_url"], server.reloader.current.action_url) == ("overridden", "")
        team.file.write_text("slots: 1")
        assert (get_states(server)["action_url"], seen) == ("applied", [VALUES["action_url"]])


async def test_a_value_is_replaced_and_removed(team: Team) -> None:
    await team.share_all()
    async with team.open() as admin:
        await admin.change("action_url", [URL])
        assert admin.reloader.current.action_url == URL
        assert "setting action_url" not in [record.name for record in admin.values.list_secrets()]
        with pytest.raises(UserError, match="needs a `url`"):
            await admin.change("run_links.url", [])
        await admin.change("action_url", [])
        assert admin.reloader.current.action_url == "https://github.com"
        with pytest.raises(NotFound):
            await admin.change("action_url", [])


@pytest.mark.parametrize(
    ("name", "value", "reason"),
    [
        ("notify", "file:/etc/hostname", "a file or a variable"),
        ("notify", "https://a.example.org env:HOME", "a file or a variable"),
        ("notify", "{url: 'https://a.example.org', secret: 'env:HOME'}", "a file or a variable"),
        ("notify", "msteams://a/b/c?%74emplate=/etc/hostname", "a file or a variable"),
        ("pings", "{schedules: {nightly: 'env:HOME'}}", "a file or a variable"),
        ("run_links.sign_in", "{forge: a.example.org, client_id: x, client_secret_file: /x}", "a file or a variable"),
        ("action_url", "file:///srv/git", "must start with https://"),
        ("action_url", "ssh://git@example.org", "must start with https://"),
        ("run_links.address", "0.0.0.0:1", "cannot be shared"),
        ("isolation", "host", "cannot be shared"),
        pytest.param("webhook_secret", "x" * 40_000, "at most", id="long"),
    ],
)
async def test_a_shared_value_never_names_a_file_or_a_variable(team: Team, name: str, value: str, reason: str) -> None:
    async with team.open() as admin:
        await admin.change("run_links.url", [URL])
        with pytest.raises(UserError, match=reason):
            await admin.change(name, [value])
        assert list(get_states(admin)) == ["run_links.url"]


async def test_a_machine_validates_a_received_value_again(team: Team) -> None:
    values = {"notify": '"file:/etc/hostname"', "pings": "{", "isolation": '"host"', "webhook_secret": '"valid"'}
    async with team.open() as admin:
        for name, text in values.items():
            await admin.values.put(SharedRecord("secret", "", SERVERS, f"setting {name}"), text)
    async with team.open(SERVER) as server:
        assert get_states(server) == {"notify": "invalid", "pings": "invalid", "webhook_secret": "applied"}
        assert (server.reloader.current.notify, server.reloader.current.isolation) == ((), "auto")
