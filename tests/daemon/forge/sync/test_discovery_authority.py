"""A member with only the `submit` role has no say in the events of a discovered repository."""

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path

import httpx
import pytest

from coterie.forge.hosts import Host, Owner
from coterie.forge.repositories.cursors import SharedCursors
from coterie.forge.sync.lister import RepositorySummary
from coterie.forge.sync.mirrors import RemoteRepository
from coterie.forge.sync.poller import DiscoveryRules, build_cursors
from coterie_protocols.clock.event import decode_event_untrusted
from coterie_protocols.clock.transitions import SYNCED_KEY
from coterie_protocols.sync.messages import VERSION
from protocols.builders import EventBuilder
from support.git_repository import WorkTree
from support.repository_harness import JOBS, RepositoryHarness
from support.service_harness import ServiceHarness

pytestmark = pytest.mark.slow

POLLER, SUBMITTER = 1, 2
NAME, MAIN = "github.com/acme/app", "refs/heads/main"


class Discovery:
    """A discovered repository, and two members that run one at a time."""

    def __init__(self, directory: Path) -> None:
        self.directory, self.history = directory, EventBuilder()
        self.history.join(SUBMITTER, "submit")
        self.host = Host("github.com", "github", f"file://{directory}", "https://api.github.test")
        self.work = WorkTree.create(directory / "acme" / "app.git")
        self.head = self.work.commit({".github/workflows/a.yml": f"# P2P: p2p-only\non: [push, delete]\n{JOBS}"})

    async def _list(self, *_: object) -> list[RepositorySummary]:
        return [RepositorySummary(RemoteRepository(self.host, "acme", "app", "main", ""), self.head, self.head, True)]

    @asynccontextmanager
    async def start(self, number: int) -> AsyncGenerator[RepositoryHarness]:
        directory = self.directory / str(number)
        directory.mkdir(exist_ok=True)
        node = ServiceHarness(directory / "node", self.history, number, version=VERSION)
        rules = DiscoveryRules((NAME,))
        member = RepositoryHarness(directory, {"GH_TOKEN": "x"}, self._list, node, owners=("acme",), rules=rules)
        member.service.owner_pollers[0].owner = Owner(self.host, "acme")
        member.service.clients.http = httpx.AsyncClient(transport=httpx.MockTransport(lambda _: httpx.Response(404)))
        async with member.start():
            yield member
        known = {event.cid for event in self.history.events}
        for event in map(decode_event_untrusted, node.peer_harness.store.replay()):
            if event.cid not in known:
                self.history.events.append(event)
                self.history.last[event.header.author] = event


async def forge_cursors(cursors: SharedCursors, how: str) -> None:
    """Write what a modified release could."""
    forged = {MAIN: "$(command)", "refs/heads/never-existed": "1" * 40}
    if how == "notes":
        await cursors.node.write_notes(cursors.topic, {**forged, SYNCED_KEY: "999"})
    else:
        await cursors.observe(cursors.take_snapshot(), {ref: {ref: value} for ref, value in forged.items()})


@pytest.mark.parametrize("how", ["notes", "transitions"])
async def test_a_submitter_cannot_forge_the_events_of_a_discovered_repository(tmp_path: Path, how: str) -> None:
    discovery = Discovery(tmp_path)
    async with discovery.start(POLLER) as poller:
        await poller.poll()
    async with discovery.start(SUBMITTER) as submitter:
        await forge_cursors(build_cursors(submitter.peer.node, NAME), how)
    before, discovery.head = discovery.head, discovery.work.commit({"a": "2"})
    async with discovery.start(POLLER) as poller:
        await poller.poll()
        assert [(plan.event, plan.payload.get("before")) for plan in poller.list_plans()] == [("push", before)]


async def test_a_delivery_to_a_submitter_leaves_the_push_to_the_poller(tmp_path: Path) -> None:
    discovery = Discovery(tmp_path)
    async with discovery.start(POLLER) as poller:
        await poller.poll()
    discovery.head = discovery.work.commit({"a": "2"})
    async with discovery.start(SUBMITTER) as submitter:
        described = {"full_name": "acme/app", "html_url": f"{discovery.host.web}/acme/app", "default_branch": "main"}
        await submitter.service.owner_pollers[0].handle_delivery(described, {})
        assert submitter.list_submits() == []
        assert ["`work`" in state.problem for state in submitter.service.sync.states.values()] == [True]
    async with discovery.start(POLLER) as poller:
        await poller.poll()
        assert [*map(poller.replica.coterie.repositories.is_fetched, poller.replica.runs.all)] == [True]
