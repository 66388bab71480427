"""Lists of repositories that are polled: what changed is visited, and nothing that is broken holds up the rest."""

from collections.abc import AsyncGenerator, Sequence
from pathlib import Path
from typing import Literal

import httpx
import pytest
import trio
import trio.testing

from coterie.cluster.triggers.registry import WorkflowRegistry
from coterie.forge.api import GitHubApi
from coterie.forge.hosts import Host, Owner, detect_forge, parse_host
from coterie.forge.responses import ApiError, ApiResponse, RateLimited
from coterie.forge.sync.fetcher import RepositoryFetcher
from coterie.forge.sync.lister import RepositoryLister, RepositorySummary
from coterie.forge.sync.mirrors import Mirrors, RemoteRepository
from coterie.forge.sync.poller import OwnerPoller
from coterie.forge.sync.repository_sync import RepositorySync
from coterie.forge.tokens import Token
from coterie.peer.peer import Peer
from coterie_protocols.errors import TryLater
from support.fake_forge.forge import FakeForge
from support.git_repository import WorkTree
from support.local_singleton_tasks import LocalSingletonTasks
from support.service_harness import ServiceHarness

FLOW = "# P2P: p2p-only\non: push\njobs: {a: {runs-on: nowhere, steps: [{run: make}]}}\n"


class Scene:
    """A member that polls two owners, whose repositories are folders here."""

    def __init__(self, tmp_path: Path) -> None:
        self.tmp_path, self.house = tmp_path, ServiceHarness(tmp_path / "house")
        self.host = Host("github.com", "github", f"file://{tmp_path}", "https://api.github.test")
        home, self.now = self.house.peer_harness, 1
        registered = WorkflowRegistry(home.peer, self.house.blobs, home.blob_fetcher, home.key, self.house.submitter)
        (tmp_path / "commits").mkdir()
        looking = RepositorySync(
            home.peer,
            registered,
            self.house.blobs,
            tmp_path / "commits",
            ("github.com/acme/*",),
        )
        self.visits = RepositoryFetcher(Mirrors(tmp_path / "mirrors"), looking, lambda: self.now)
        self.lists: dict[str, list[RepositorySummary] | ApiError] = {}
        self.asked: list[str] = []
        self.polled = {
            name: OwnerPoller(
                Owner(self.host, name), 1.0, self.visits, LocalSingletonTasks(), {"GH_TOKEN": "x"}, self.list_of
            )
            for name in ("acme", "bee")
        }

    async def list_of(self, _: GitHubApi, owner: Owner) -> Sequence[RepositorySummary]:
        self.asked.append(owner.name)
        found = self.lists.get(owner.name, [])
        if isinstance(found, ApiError):
            raise found
        return found

    def listed(self, name: str, commit: str, is_tagged: bool = True, owner: str = "acme") -> RepositorySummary:
        return RepositorySummary(RemoteRepository(self.host, owner, name, "main"), commit, commit, is_tagged)

    async def poll(self) -> list[float]:
        """Looks once at every list. How long each host wants to be left alone."""
        self.now += 1
        async with httpx.AsyncClient() as http:
            return [await polling.poll(http) for polling in self.polled.values()]

    def pushed_runs(self) -> list[str]:
        submits = [run.submission.op for run in self.house.peer_harness.replica.state.runs if run.submission]
        return [each.trigger_key.key.rpartition("/")[2] for each in submits if each.trigger_key]


@pytest.fixture
async def scene(tmp_path: Path) -> AsyncGenerator[Scene]:
    scene = Scene(tmp_path)
    async with scene.house.peer_harness.start():
        yield scene


async def test_a_broken_repository_or_owner_stops_no_other(scene: Scene) -> None:
    work = WorkTree.create(scene.tmp_path / "acme" / "app.git")
    first = work.commit({".github/workflows/a.yml": FLOW})
    scene.lists["bee"] = ApiError("Bad credentials")
    scene.lists["acme"] = [scene.listed("gone", "1"), scene.listed("app", first)]
    await scene.poll()
    second = work.commit({"a": "2"})
    scene.lists["acme"] = [scene.listed("gone", "1"), scene.listed("..", "1"), scene.listed("app", second)]
    await scene.poll()
    assert scene.pushed_runs() == [second]
    assert "gone" in scene.visits.states["github.com/acme/gone"].problem
    assert "is no name" in scene.visits.states["github.com/acme/.."].problem
    assert [polling.problem for polling in scene.polled.values()] == ["", "Bad credentials"]


async def test_what_did_not_change_is_not_visited(scene: Scene) -> None:
    work = WorkTree.create(scene.tmp_path / "acme" / "app.git")
    scene.lists["acme"] = [scene.listed("app", work.commit({".github/workflows/a.yml": FLOW}))]
    for _ in range(4):
        await scene.poll()
    assert scene.visits.states["github.com/acme/app"].at_ms == 3  # the second visit is for a push in the same second


async def test_the_push_that_brings_the_first_tag_has_its_run(scene: Scene) -> None:
    work = WorkTree.create(scene.tmp_path / "acme" / "app.git")
    scene.lists["acme"] = [scene.listed("app", work.commit({"a": "1"}), is_tagged=False)]
    await scene.poll()
    assert scene.visits.states == {}
    tagged = work.commit({".github/workflows/a.yml": FLOW})
    scene.lists["acme"] = [scene.listed("app", tagged)]
    await scene.poll()
    assert scene.pushed_runs() == [tagged]


async def test_the_workflows_of_a_repository_are_taken_off_while_it_is_gone(scene: Scene) -> None:
    work = WorkTree.create(scene.tmp_path / "acme" / "app.git")
    nightly = FLOW.replace("on: push", "on: {schedule: [{cron: '0 5 * * *'}]}")
    listed = scene.listed("app", work.commit({".github/workflows/a.yml": nightly}))
    for lists in ([listed], [listed], [], [listed]):
        scene.lists["acme"] = lists
        await scene.poll()
        assert list(scene.house.peer_harness.replica.state.registrations) == ["acme/app:.github/workflows/a.yml"] * len(
            lists
        )
        assert len(scene.visits.states) == len(lists)


async def test_a_clock_that_takes_no_note_now_is_a_problem_of_this_look_alone(
    scene: Scene, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def busy(*_: object) -> None:
        raise TryLater("the peer is too busy to answer", "try again")

    scene.lists["acme"] = [scene.listed("app", "1", is_tagged=False)]
    with monkeypatch.context() as patch:
        patch.setattr(Peer, "write_notes", busy)
        await scene.poll()
        assert "too busy" in scene.polled["acme"].problem
    await scene.poll()
    assert scene.polled["acme"].problem == ""


async def test_repositories_that_are_not_allowed_are_not_even_fetched(scene: Scene) -> None:
    scene.lists["bee"] = [scene.listed("app", "1", owner="bee")]
    await scene.poll()
    assert scene.visits.states == {}
    assert scene.polled["bee"].repositories == 1


async def test_a_host_that_wants_no_more_requests_is_left_alone(scene: Scene) -> None:
    scene.lists["acme"] = RateLimited("too many requests", 100.0)
    assert await scene.poll() == [100.0, 0.0]


async def test_a_member_whose_token_is_refused_gives_way_to_others(scene: Scene, autojump_clock: object) -> None:
    polling, other = scene.polled["acme"], trio.Event()
    scene.lists["acme"] = ApiError("Bad credentials", response=ApiResponse(401, ""))

    async def wait_for_the_duty() -> None:
        async with polling.duties.hold(polling.singleton_name):
            other.set()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(polling.run)
        await trio.testing.wait_all_tasks_blocked()
        nursery.start_soon(wait_for_the_duty)
        await other.wait()
        nursery.cancel_scope.cancel()
    assert scene.asked == ["acme"] * 3


async def test_a_delivery_is_looked_at_without_the_duty_to_poll(scene: Scene) -> None:
    work = WorkTree.create(scene.tmp_path / "acme" / "app.git")
    work.commit({".github/workflows/a.yml": FLOW})
    web = {"full_name": "acme/app", "html_url": f"{scene.host.web}/acme/app", "default_branch": "main"}
    await scene.polled["acme"].handle_push({"repository": web})
    pushed = work.commit({"a": "2"})
    await scene.polled["acme"].handle_push({"repository": {**web, "html_url": "https://evil.test/acme/app"}})
    assert scene.pushed_runs() == []
    await scene.polled["acme"].handle_push({"repository": web})
    assert scene.pushed_runs() == [pushed]
    assert not scene.polled["acme"].is_leader


async def test_where_the_proxy_cannot_be_used_the_duty_is_left_to_others(
    scene: Scene, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("ALL_PROXY", "socks5://127.0.0.1:1080")
    polling = scene.polled["acme"]
    async with trio.open_nursery() as nursery:
        nursery.start_soon(polling.run)
        await trio.testing.wait_all_tasks_blocked()
        assert "proxy" in polling.problem
        assert not polling.is_leader
        nursery.cancel_scope.cancel()


async def test_a_delivery_is_left_to_the_next_look_where_the_token_cannot_be_one(scene: Scene) -> None:
    web = {"full_name": "acme/app", "html_url": f"{scene.host.web}/acme/app", "default_branch": "main"}
    scene.polled["acme"].environment = {"GH_TOKEN": "two words"}
    await scene.polled["acme"].handle_push({"repository": web})
    assert scene.visits.states == {}


async def test_what_a_scan_finds_is_listed_with_what_changes_at_a_push() -> None:
    double = FakeForge()
    double.state.push("acme/app", {".github/workflows/a.yml": FLOW})
    double.state.push("acme/plain", {".github/workflows/a.yml": FLOW.replace("P2P", "")})
    double.state.push("acme/empty", {})
    host = parse_host("", double.get_environment())
    async with httpx.AsyncClient(transport=double.make_transport()) as http:
        api, listing = GitHubApi(host, Token("token", "test"), http), RepositoryLister()
        before = {each.repository.name: each for each in await listing.list(api, Owner(host, "acme"))}
        assert {name: each.is_tagged for name, each in before.items()} == {"app": True, "plain": False}
        double.state.push("acme/app", {"a": "1"})
        after = {each.repository.name: each for each in await listing.list(api, Owner(host, "acme"))}
        assert api.requests == 2  # one for each look
    assert after["app"].version != before["app"].version
    assert after["plain"] == before["plain"]


@pytest.mark.parametrize("kind", ["gitea", "forgejo"])
async def test_hosts_that_tell_no_commits_have_their_repositories_visited(kind: Literal["gitea", "forgejo"]) -> None:
    double = FakeForge(kind)
    double.state.push("acme/app", {f".{kind}/workflows/a.yml": FLOW})
    double.state.push("acme/plain", {"a": "1"})
    async with httpx.AsyncClient(transport=double.make_transport()) as http:
        host = await detect_forge(parse_host(double.url, {}), http)
        listed = await RepositoryLister().list(GitHubApi(host, Token("token", "test"), http), Owner(host, "acme"))
    assert host.kind == kind
    assert {(each.repository.name, each.repository.default_branch, each.is_tagged) for each in listed} == {
        ("app", "main", True),
        ("plain", "main", True),
    }
