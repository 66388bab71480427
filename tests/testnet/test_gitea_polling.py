"""Which changes a real Gitea shows in the lists of an owner, and what an idle poll costs."""

from base64 import b64encode
from collections.abc import Awaitable, Callable, Generator
from functools import partial
from pathlib import Path

import httpx
import pytest
import trio

from coterie.forge.client.api import GitHubApi, http_client
from coterie.forge.credentials.tokens import Token
from coterie.forge.hosts import apply_kind, parse_host
from coterie.forge.sync import owner_activity
from coterie.forge.sync.owner_activity import SHORT_PAGE_ITEMS, OwnerActivity
from support.gitea import ADMIN, GiteaServer, serve_gitea
from support.repository_harness import JOBS, RepositoryHarness
from testnet.test_gitea import WAIT_S_MAX, WORKFLOWS, push

pytestmark = pytest.mark.needs_tool("gitea")


@pytest.fixture(scope="module")
def gitea() -> Generator[GiteaServer]:
    with serve_gitea() as server:
        yield server


async def repeat_until(check: Callable[[], Awaitable[object]]) -> None:
    with trio.fail_after(WAIT_S_MAX):
        while True:
            if await check():
                return
            await trio.sleep(0.2)


async def test_each_kind_of_change_moves_the_version_of_only_its_repository(
    gitea: GiteaServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(owner_activity, "LISTING_S_PER_REPOSITORY", WAIT_S_MAX * 100)  # only the first one is whole
    work, api_path = gitea.create_repository("app", tmp_path / "app", private=False), "/repos/acme/app"
    push(work, {"a": "1"})
    gitea.create_user("bob")
    fork, id_ = gitea.fork("acme/app", "bob", tmp_path / "fork"), str(gitea.request("GET", api_path)["id"])
    push(fork, {"b": "1"}, "topic")
    others = [
        str(gitea.request("POST", "/orgs/acme/repos", {"name": f"other{number}"})["id"])
        for number in range(SHORT_PAGE_ITEMS)
    ]
    post = partial(gitea.request, "POST")
    changes = {
        "a tag from the API": partial(post, f"{api_path}/tags", {"tag_name": "v1", "target": "main"}),
        "a release": partial(post, f"{api_path}/releases", {"tag_name": "v1"}),
        "a push to a branch": partial(push, work, {"a": "2"}, "other"),
        "a pull request from a fork": partial(gitea.open_pull_request, "acme/app", "bob:topic", user="bob"),
        "a comment": partial(post, f"{api_path}/issues/1/comments", {"body": "/coterie rerun"}),
        "a new title": partial(gitea.request, "PATCH", f"{api_path}/pulls/1", {"title": "WIP: topic"}),
        "a push to the fork": partial(push, fork, {"b": "2"}, "topic"),
    }
    activity, versions = OwnerActivity("acme"), dict[str, str]()
    async with http_client() as http:
        api = GitHubApi(apply_kind(parse_host(gitea.url, {}), "gitea"), Token(gitea.tokens[ADMIN], "test"), http)

        async def has_other_version(old: str) -> bool:
            versions.clear()
            versions.update(await activity.fetch_versions(api))
            return versions.keys() >= {id_, *others} and versions[id_] != old

        await repeat_until(partial(has_other_version, ""))
        unchanged = [versions[other] for other in others]
        for name, change in changes.items():
            print(name)
            change()
            await repeat_until(partial(has_other_version, versions[id_]))
        assert [versions[other] for other in others] == unchanged


@pytest.mark.parametrize("scope", ["all", "write:repository"])
async def test_idle_repositories_are_not_fetched_unless_the_token_cannot_read_the_lists(
    gitea: GiteaServer, tmp_path: Path, scope: str
) -> None:
    owner, requests = scope.replace(":", "-") + "-org", list[str]()
    gitea.request("POST", "/orgs", {"username": owner})
    for name in ("app", "other"):
        gitea.request("POST", f"/orgs/{owner}/repos", {"name": name, "private": True, "auto_init": True})
    workflow = f"on: {{release: {{types: [released]}}}}\n{JOBS}".encode()
    path = f"/repos/{owner}/app"
    gitea.request("POST", f"{path}/contents/{WORKFLOWS}/release.yml", {"content": b64encode(workflow).decode()})
    release = gitea.request("POST", f"{path}/releases", {"tag_name": "v1", "prerelease": True})
    harness = RepositoryHarness(tmp_path, {"GITEA_TOKEN": gitea.create_token(ADMIN, scope)})

    async def record(request: httpx.Request) -> None:
        requests.append(request.url.path.removeprefix("/api/v1"))

    async def is_idle() -> bool:
        requests.clear()
        await harness.poll()
        return not any(item.endswith("/pulls") for item in requests)

    async with harness.start():
        for name in ("app", "other"):
            await harness.service.add(f"{gitea.url}/{owner}/{name}", "", "", None)
        harness.service.clients.http.event_hooks["request"].append(record)
        if scope == "all":
            await repeat_until(is_idle)
            feed = f"/orgs/{owner}/activities/feeds"
            assert set(requests) == {"/repos/search", "/repos/issues/search", feed, f"{path}/releases"}
        else:
            assert [await is_idle() for _ in range(3)] == [False] * 3
        gitea.request("PATCH", f"{path}/releases/{release['id']}", {"prerelease": False})  # no list shows this
        await harness.poll()
        assert [plan.payload["action"] for plan in harness.list_plans()] == ["released"]
        gitea.request("DELETE", f"/repos/{owner}/other")

        async def is_missed() -> bool:
            await harness.poll()
            return any("was not found" in (view.problem or "") for view in harness.service.list_repositories())

        await repeat_until(is_missed)
