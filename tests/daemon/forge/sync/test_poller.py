"""Tests for polling owners: changed repositories are fetched, and one failure does not block the others."""

from collections.abc import AsyncGenerator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Literal

import httpx
import pytest
import trio
import trio.testing

from coterie.forge.client.api import GitHubApi
from coterie.forge.client.responses import ApiError, ApiResponse, RateLimited
from coterie.forge.credentials.tokens import Token
from coterie.forge.events.absences import ABSENT_ANSWERS_MIN
from coterie.forge.hosts import Host, Owner, detect_forge, parse_host
from coterie.forge.repositories.git import GitReadError
from coterie.forge.repositories.repository_sync import SyncState
from coterie.forge.sync.lister import RepositoryLister, RepositorySummary
from coterie.forge.sync.mirrors import Mirrors, RemoteRepository
from coterie.forge.sync.poller import FAILURES_PER_HANDOVER, DiscoveryRules
from coterie.node.interface import Node
from coterie_protocols.errors import TryLater
from support.fake_forge.forge import FakeForge
from support.git_repository import WorkTree
from support.repository_harness import RepositoryHarness

WORKFLOW = "# P2P: p2p-only\non: push\njobs: {a: {runs-on: nowhere, steps: [{run: make}]}}\n"


class PollingHarness(RepositoryHarness):
    """A member that polls two owners whose repositories are local directories."""

    def __init__(self, tmp_path: Path) -> None:
        rules = DiscoveryRules(("github.com/acme/*",))
        super().__init__(tmp_path, {"GH_TOKEN": "x"}, self.list_repositories, owners=("acme", "bee"), rules=rules)
        self.host = Host("github.com", "github", f"file://{tmp_path}", "https://api.github.test")
        self.lists: dict[str, list[RepositorySummary] | ApiError] = {}
        self.requests: list[str] = []
        self.pollers = {poller.owner.name: poller for poller in self.service.owner_pollers}
        for poller in self.pollers.values():
            poller.owner = Owner(self.host, poller.owner.name)
        forge = httpx.MockTransport(lambda _: httpx.Response(404))
        self.service.clients.http = httpx.AsyncClient(transport=forge)

    async def list_repositories(self, _: GitHubApi, owner: Owner, *_options: object) -> Sequence[RepositorySummary]:
        self.requests.append(owner.name)
        result = self.lists.get(owner.name, [])
        if isinstance(result, ApiError):
            raise result
        return result

    def make_summary(
        self, name: str, commit: str, is_tagged: bool = True, owner: str = "acme", host_id: str = ""
    ) -> RepositorySummary:
        return RepositorySummary(RemoteRepository(self.host, owner, name, "main", host_id), commit, commit, is_tagged)

    @property
    def states(self) -> dict[str, SyncState]:
        return {state.subscription.repository.name: state for state in self.service.sync.states.values()}

    def list_pushed_commits(self) -> list[str]:
        submits = [run.submission.op for run in self.node.peer_harness.replica.state.runs if run.submission]
        return [entry.trigger_key.key.rpartition("/")[2] for entry in submits if entry.trigger_key]


@pytest.fixture
async def harness(tmp_path: Path) -> AsyncGenerator[PollingHarness]:
    harness = PollingHarness(tmp_path)
    async with harness.start():
        yield harness


@pytest.mark.slow
async def test_a_broken_repository_or_owner_does_not_block_others(harness: PollingHarness) -> None:
    work = WorkTree.create(harness.tmp_path / "acme" / "app.git")
    first = work.commit({".github/workflows/a.yml": WORKFLOW})
    harness.lists["bee"] = ApiError("Bad credentials")
    harness.lists["acme"] = [harness.make_summary("gone", "1"), harness.make_summary("app", first)]
    await harness.poll()
    second = work.commit({"a": "2"})
    harness.lists["acme"] = [
        harness.make_summary("gone", "1"),
        harness.make_summary("..", "1"),
        harness.make_summary("app", second),
    ]
    await harness.poll()
    assert harness.list_pushed_commits() == [second]
    assert "gone" in harness.states["github.com/acme/gone"].problem
    assert "invalid repository name" in harness.states["github.com/acme/.."].problem
    assert [poller.problem for poller in harness.pollers.values()] == ["", "Bad credentials"]


async def test_an_unchanged_repository_is_not_fetched_again(harness: PollingHarness) -> None:
    work = WorkTree.create(harness.tmp_path / "acme" / "app.git")
    harness.lists["acme"] = [harness.make_summary("app", work.commit({".github/workflows/a.yml": WORKFLOW}))]
    for _ in range(2):  # The second fetch catches a push within the same second.
        await harness.poll()
    work.directory.rename(harness.tmp_path / "unreachable")
    await harness.poll()
    assert harness.states["github.com/acme/app"].problem == ""


@pytest.mark.slow
async def test_the_push_that_adds_the_first_tag_starts_a_run(harness: PollingHarness) -> None:
    work = WorkTree.create(harness.tmp_path / "acme" / "app.git")
    harness.lists["acme"] = [harness.make_summary("app", work.commit({"a": "1"}), is_tagged=False)]
    await harness.poll()
    assert harness.states == {}
    tagged = work.commit({".github/workflows/a.yml": WORKFLOW})
    harness.lists["acme"] = [harness.make_summary("app", tagged)]
    await harness.poll()
    assert harness.list_pushed_commits() == [tagged]


@pytest.mark.slow
@pytest.mark.parametrize("is_empty", [False, True], ids=["unlisted", "listed as empty"])
async def test_workflows_are_unregistered_while_their_repository_stays_missing(
    harness: PollingHarness, monkeypatch: pytest.MonkeyPatch, is_empty: bool
) -> None:
    monkeypatch.setattr("coterie.forge.events.absences.ABSENT_S_MIN", 0.0)
    work = WorkTree.create(harness.tmp_path / "acme" / "app.git")
    nightly = WORKFLOW.replace("on: push", "on: {schedule: [{cron: '0 5 * * *'}]}")
    listed = harness.make_summary("app", work.commit({".github/workflows/a.yml": nightly}))
    missing = [replace(listed, commit="", is_tagged=False, is_empty=True)] if is_empty else []
    too_few = [(missing, 1)] * (ABSENT_ANSWERS_MIN - 1)
    for lists, count in (([listed], 1), *too_few, ([listed], 1), *too_few, (missing, 0), ([listed], 1)):
        harness.lists["acme"] = lists
        await harness.poll()
        assert list(harness.list_registered()) == ["acme/app:.github/workflows/a.yml"] * count
        assert len(harness.states) == count


@pytest.mark.slow
async def test_a_repository_is_released_at_once_if_another_one_has_its_name(harness: PollingHarness) -> None:
    commit = WorkTree.create(harness.tmp_path / "acme" / "app.git").commit({".github/workflows/a.yml": WORKFLOW})
    for host_id in ("7", "8"):
        harness.lists["acme"] = [harness.make_summary("app", commit, host_id=host_id)]
        await harness.poll()
        assert [item.host_id for item in harness.replica.coterie.repositories] == [host_id]


@pytest.mark.slow
async def test_pull_requests_are_still_polled_if_the_workflow_directory_is_not_found(harness: PollingHarness) -> None:
    work = WorkTree.create(harness.tmp_path / "acme" / "app.git")
    listed = harness.make_summary("app", work.commit({".github/workflows/a.yml": WORKFLOW}))
    harness.pollers["acme"].rules = DiscoveryRules(("github.com/acme/*",), pull_requests=True)
    forge = httpx.MockTransport(lambda _: httpx.Response(200, json=[]))
    harness.service.clients.http = httpx.AsyncClient(transport=forge)
    for has_tags in (True, False):
        harness.lists["acme"] = [replace(listed, has_tags=has_tags)]
        await harness.poll()
    assert harness.states["github.com/acme/app"].subscription.pull_requests


@pytest.mark.slow
async def test_a_renamed_repository_keeps_its_cursors_and_run_numbers(harness: PollingHarness) -> None:
    work = WorkTree.create(harness.tmp_path / "acme" / "app.git")
    workflow = WORKFLOW.replace("on: push", "on: {push: , schedule: [{cron: '0 5 * * *'}]}")
    for name, text in (("app", "1"), ("app", "2"), ("shop", "3")):
        work = WorkTree(work.directory.rename(work.directory.with_name(f"{name}.git")))
        commit = work.commit({".github/workflows/a.yml": workflow, "a": text})
        harness.lists["acme"] = [harness.make_summary(name, commit, host_id="7")]
        await harness.poll()
    runs = [(plan.git.repository, plan.git.run_number) for plan in harness.list_plans()]
    assert runs == [("acme/app", "1"), ("acme/shop", "2")]
    assert list(harness.list_registered()) == ["acme/shop:.github/workflows/a.yml"]


async def test_a_failed_note_write_affects_only_that_poll(
    harness: PollingHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def busy(*_: object) -> None:
        raise TryLater("the peer is too busy to respond", "try again")

    harness.lists["acme"] = [harness.make_summary("app", "1", is_tagged=False)]
    with monkeypatch.context() as patch:
        patch.setattr(Node, "write_notes", busy)
        await harness.poll()
        assert "too busy" in harness.pollers["acme"].problem
    await harness.poll()
    assert harness.pollers["acme"].problem == ""


async def test_disallowed_repositories_are_not_fetched(harness: PollingHarness) -> None:
    harness.lists["bee"] = [harness.make_summary("app", "1", owner="bee")]
    await harness.poll()
    assert harness.states == {}
    assert harness.pollers["bee"].repositories == 1


async def test_a_rate_limited_host_is_given_a_backoff(harness: PollingHarness) -> None:
    harness.lists["acme"] = RateLimited("too many requests", 100.0)
    assert [await poller.poll() for poller in harness.pollers.values()] == [100.0, 0.0]


async def test_a_member_with_a_rejected_token_steps_down(harness: PollingHarness, autojump_clock: object) -> None:
    poller, other = harness.pollers["acme"], trio.Event()
    harness.lists["acme"] = ApiError("Bad credentials", response=ApiResponse(401, ""))

    async def acquire_singleton() -> None:
        async with poller.singleton_tasks.hold(poller.singleton_name):
            other.set()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(poller.run)
        await trio.testing.wait_all_tasks_blocked()
        nursery.start_soon(acquire_singleton)
        await other.wait()
        nursery.cancel_scope.cancel()
    assert harness.requests == ["acme"] * 3


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["listing fails", "fetch fails", "fetch hangs"])
async def test_a_member_that_the_host_fails_hands_over(
    harness: PollingHarness, autojump_clock: object, monkeypatch: pytest.MonkeyPatch, fault: str
) -> None:
    async def fetch(*_: object) -> None:
        await trio.sleep(900 if fault == "fetch hangs" else 0)
        raise GitReadError("timed out")

    poller, error = harness.pollers["acme"], ApiError("Bad gateway", response=ApiResponse(502, ""))
    harness.lists["acme"] = error if fault == "listing fails" else [harness.make_summary("app", "1")]
    monkeypatch.setattr(Mirrors, "fetch_record", fetch)
    monkeypatch.setattr(type(harness.replica.members), "online", [harness.replica.me, "other"])
    async with trio.open_nursery() as nursery:
        nursery.start_soon(poller.run)
        for polls, seconds in ((1, 200), (1 + FAILURES_PER_HANDOVER, 10_000)):
            await trio.sleep(2 * poller.interval_s if polls > 1 else poller.interval_s / 2)
            with trio.fail_after(seconds):
                async with poller.singleton_tasks.hold(poller.singleton_name):
                    assert len(harness.requests) == polls
        nursery.cancel_scope.cancel()


async def test_a_non_leader_handles_webhook_deliveries(harness: PollingHarness) -> None:
    work = WorkTree.create(harness.tmp_path / "acme" / "app.git")
    work.commit({".github/workflows/a.yml": WORKFLOW})
    repository = {"full_name": "acme/app", "html_url": f"{harness.host.web}/acme/app", "default_branch": "main"}
    await harness.pollers["acme"].handle_delivery(repository, {})
    pushed = work.commit({"a": "2"})
    await harness.pollers["acme"].handle_delivery({**repository, "html_url": "https://evil.test/acme/app"}, {})
    assert harness.list_pushed_commits() == []
    await harness.pollers["acme"].handle_delivery(repository, {})
    assert harness.list_pushed_commits() == [pushed]
    assert not harness.pollers["acme"].is_leader


async def test_a_member_with_an_unusable_proxy_does_not_become_leader(
    harness: PollingHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("ALL_PROXY", "socks5://127.0.0.1:1080")
    await harness.service.clients.aclose()
    harness.service.clients.http = None
    poller = harness.pollers["acme"]
    async with trio.open_nursery() as nursery:
        nursery.start_soon(poller.run)
        await trio.testing.wait_all_tasks_blocked()
        assert "proxy" in poller.problem
        assert not poller.is_leader
        nursery.cancel_scope.cancel()


async def test_a_delivery_is_skipped_if_the_token_is_malformed(harness: PollingHarness) -> None:
    repository = {"full_name": "acme/app", "html_url": f"{harness.host.web}/acme/app", "default_branch": "main"}
    harness.environment["GH_TOKEN"] = "two words"
    await harness.pollers["acme"].handle_delivery(repository, {})
    assert harness.states == {}


async def test_the_listed_version_changes_after_a_push() -> None:
    forge = FakeForge()
    forge.state.push("acme/app", {".github/workflows/a.yml": WORKFLOW})
    forge.state.push("acme/plain", {".github/workflows/a.yml": WORKFLOW.replace("P2P", "")})
    forge.state.push("acme/empty", {})
    host = parse_host("", forge.get_environment())
    async with httpx.AsyncClient(transport=forge.make_transport()) as http:
        api, lister = GitHubApi(host, Token("token", "test"), http), RepositoryLister()
        before = {entry.repository.name: entry for entry in await lister.list(api, Owner(host, "acme"), lambda _: True)}
        assert {name: entry.is_tagged for name, entry in before.items()} == {
            "app": True,
            "plain": False,
            "empty": False,
        }
        forge.state.push("acme/app", {"a": "1"})
        after = {entry.repository.name: entry for entry in await lister.list(api, Owner(host, "acme"), lambda _: True)}
        assert api.requests == 3  # Only the first poll needs a second request.
    assert after["app"].version != before["app"].version
    assert after["plain"] == before["plain"]


@pytest.mark.parametrize("kind", ["gitea", "forgejo"])
async def test_all_repositories_count_as_tagged_on_gitea_and_forgejo(kind: Literal["gitea", "forgejo"]) -> None:
    forge = FakeForge(kind)
    forge.state.push("acme/app", {f".{kind}/workflows/a.yml": WORKFLOW})
    forge.state.push("acme/plain", {"a": "1"})
    async with httpx.AsyncClient(transport=forge.make_transport()) as http:
        host = await detect_forge(parse_host(forge.url, {}), http)
        listed = await RepositoryLister().list(
            GitHubApi(host, Token("token", "test"), http), Owner(host, "acme"), lambda _: True
        )
    assert host.kind == kind
    assert {(entry.repository.name, entry.repository.default_branch, entry.is_tagged) for entry in listed} == {
        ("app", "main", True),
        ("plain", "main", True),
    }
