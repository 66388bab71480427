"""Tagged workflows are found with few requests, and nothing that is broken keeps the others from being found."""

import contextlib
from contextlib import asynccontextmanager

import httpx
import pytest
import trio

from coterie.forge.answers import ApiError, Limited, NoSuchOwner
from coterie.forge.api import GitHubApi
from coterie.forge.hosts import Host, read_host, recognised
from coterie.forge.scanning import RETRY_S, UNREAD, WHOLE_S, Scanner
from coterie.forge.tokens import Token
from support.github_double.double import GitHubDouble, refused

START = 1_800_000_000
TAGGED = "on: push\nenv:\n  P2P_TAGS: p2p-only\njobs: {a: {runs-on: ubuntu-latest, steps: [{run: date}]}}\n"
PLAIN = "on: push\njobs: {a: {runs-on: ubuntu-latest, steps: [{run: date}]}}\n"
CI = ".github/workflows/ci.yml"


@asynccontextmanager
async def scanner_of(double, owner="acme", token="token"):
    async with httpx.AsyncClient(transport=double.transport()) as http:
        host = read_host(double.url, {"GITHUB_API_URL": double.url, "GITHUB_SERVER_URL": double.url})
        if double.kind != "github":
            host = await recognised(read_host(double.url, {}), http)
        api = GitHubApi(host, Token(token, "GH_TOKEN") if token else None, http, chance=lambda: 0.0)
        yield Scanner(api, owner), api


def double_of(kind="github", repositories=3):
    double = GitHubDouble(kind, clock=lambda: START + trio.current_time())
    for number in range(repositories):
        double.world.push(f"acme/app-{number}", {CI: PLAIN, "README.md": "hello"})
    return double


def tagged(scanner):
    return sorted(
        f"{found.repository.full_name}/{each.path}" for found in scanner.found.values() for each in found.workflows
    )


async def test_a_hundred_repositories_take_one_request_and_an_idle_look_takes_one(autojump_clock):
    github = double_of(repositories=250)
    github.world.push("acme/app-77", {".github/workflows/scrape.yaml": TAGGED})
    async with scanner_of(github) as (scanner, api):
        assert len(await scanner.look()) == 250
        assert (api.requests, tagged(scanner)) == (3, ["acme/app-77/.github/workflows/scrape.yaml"])
        tag = next(found for found in scanner.found.values() if found.workflows).workflows[0].tags.tags[0]
        assert (tag.name, tag.line) == ("p2p-only", 3)
        assert (await scanner.look(), api.requests) == ([], 4)
    assert not github.faults


async def test_only_what_was_pushed_is_read_again(autojump_clock):
    github = double_of()
    async with scanner_of(github) as (scanner, api):
        await scanner.look()
        github.world.push("acme/app-1", {"README.md": "changed"})
        assert [found.repository.full_name for found in await scanner.look()] == ["acme/app-1"]
        assert api.requests == 2, "the folder of workflows is as it was"
        github.world.push("acme/app-2", {CI: TAGGED})
        github.world.push("acme/new", {CI: TAGGED})
        assert len(await scanner.look()) == 2
        assert (api.requests, tagged(scanner)) == (4, [f"acme/app-2/{CI}", f"acme/new/{CI}"])


@pytest.mark.parametrize("page_max", [60, 10])
async def test_less_is_asked_for_where_the_query_was_too_large(autojump_clock, page_max):
    github = double_of(repositories=120)
    github.page_max = page_max
    async with scanner_of(github) as (scanner, _):
        assert len(await scanner.look()) == 120


async def test_odd_repositories_and_files_do_not_hide_the_others(autojump_clock):
    github = double_of()
    github.world.repos["acme/app-1"].fails = True
    github.world.push(
        "acme/odd",
        {
            ".github/workflows/binary.yml": b"\0p2p-only\0",
            ".github/workflows/bom.yml": b"\xef\xbb\xbf" + TAGGED.replace("\n", "\r\n").encode(),
            ".github/workflows/broken.yml": "# P2P: p2p-only\non: [push\n\tjobs",
            ".github/workflows/long.yml": TAGGED + "# long\n" * 100_000,
            ".github/workflows/README.md": "p2p-only",
            ".github/workflows/folder/deep.yml": TAGGED,
        },
    )
    github.world.push("acme/empty", {})
    github.world.push("acme/old", {CI: TAGGED}, archived=True)
    async with scanner_of(github) as (scanner, _):
        await scanner.look()
        assert scanner.unreadable == 1
        names = [name.rpartition("/")[2] for name in tagged(scanner)]
        assert names == ["bom.yml", "broken.yml", "long.yml"]
        odd = next(found for found in scanner.found.values() if found.workflows)
        assert next(each for each in odd.workflows if each.path.endswith("broken.yml")).tags.problems
        assert not any(found.problem for found in scanner.found.values())


async def test_what_can_never_be_read_does_not_cost_a_request_at_each_look(autojump_clock):
    github = double_of()
    github.routes["POST /graphql"] = lambda _: refused(403, "Resource not accessible by personal access token")
    github.routes["GET /repos/{owner}/{repo}/contents/{path}"] = lambda _: refused(451, "Repository access blocked")
    async with scanner_of(github) as (scanner, api):
        await scanner.look()
        assert [found.problem for found in scanner.found.values()] == [UNREAD] * 3
        before = api.requests
        assert (await scanner.look(), api.requests - before) == ([], 1)
        await trio.sleep(RETRY_S)
        assert (len(await scanner.look()), api.requests - before) == (3, 5)


async def test_a_look_that_was_cut_short_loses_no_push(autojump_clock):
    github = double_of(repositories=60)
    async with scanner_of(github) as (scanner, _):
        await scanner.look()
        for number in range(60):
            github.world.push(f"acme/app-{number}", {"README.md": "changed"})
        graphql = github.routes["POST /graphql"]
        github.routes["POST /graphql"] = lambda call: (
            refused(500, "") if call.body["variables"]["after"] else graphql(call)
        )
        with pytest.raises(ApiError):
            await scanner.look()
        github.routes["POST /graphql"] = graphql
        assert len(await scanner.look()) == 35


async def test_what_was_deleted_or_renamed_is_noticed_within_an_hour(autojump_clock):
    github = double_of()
    async with scanner_of(github) as (scanner, _):
        await scanner.look()
        del github.world.repos["acme/app-0"]
        github.world.repos["acme/app-1"].name = "renamed"
        await trio.sleep(WHOLE_S)
        assert [found.repository.full_name for found in await scanner.look()] == ["acme/renamed"]
        assert len(scanner.found) == 2


async def test_a_token_without_graphql_gets_the_same_by_other_requests(autojump_clock):
    github = double_of()
    github.world.push("acme/app-2", {CI: TAGGED}, private=True)
    github.routes["POST /graphql"] = lambda _: refused(403, "Resource not accessible by personal access token")
    async with scanner_of(github) as (scanner, api):
        await scanner.look()
        assert tagged(scanner) == [f"acme/app-2/{CI}"]
        before = api.requests
        assert (await scanner.look(), api.requests - before) == ([], 1)
    assert not github.faults


async def test_without_a_token_public_repositories_are_found(autojump_clock):
    github = double_of()
    github.world.push("acme/open", {CI: TAGGED})
    github.world.push("acme/closed", {CI: TAGGED}, private=True)
    async with scanner_of(github, token="") as (scanner, _):
        await scanner.look()
        assert tagged(scanner) == [f"acme/open/{CI}"]


async def test_own_private_repositories_are_found_without_graphql(autojump_clock):
    github = double_of()
    github.world.users.add("ada")
    github.world.push("ada/closed", {CI: TAGGED}, private=True)
    github.routes["POST /graphql"] = lambda _: refused(404, "Not Found")
    async with scanner_of(github, "ada") as (scanner, _):
        await scanner.look()
        assert tagged(scanner) == [f"ada/closed/{CI}"]


async def test_what_was_found_before_the_limit_is_kept_and_the_rest_found_later(autojump_clock):
    github = double_of(repositories=40)
    github.world.push("acme/first", {CI: TAGGED})
    async with scanner_of(github, token="") as (scanner, _):
        github.quota("").remaining = 20
        with pytest.raises(Limited):
            await scanner.look()
        assert len(scanner.found) == 41
        assert any(found.problem for found in scanner.found.values())
        await trio.sleep(3700)
        await scanner.look()
        assert tagged(scanner) == [f"acme/first/{CI}"]


@pytest.mark.parametrize(("kind", "folder"), [("gitea", ".gitea/workflows"), ("forgejo", ".forgejo/workflows")])
async def test_gitea_and_forgejo_are_asked_for_their_own_folders(autojump_clock, kind, folder):
    gitea = double_of(kind, repositories=60)
    gitea.world.push("acme/app-3", {f"{folder}/ci.yml": TAGGED})
    gitea.world.push("acme/app-4", {CI: TAGGED})
    async with scanner_of(gitea) as (scanner, api):
        assert len(await scanner.look()) == 60
        assert tagged(scanner) == [f"acme/app-3/{folder}/ci.yml", f"acme/app-4/{CI}"]
        before = api.requests
        assert (await scanner.look(), api.requests - before) == ([], 1)
    assert not gitea.faults


@pytest.mark.parametrize("kind", ["github", "gitea"])
async def test_an_owner_that_is_not_there_is_named(autojump_clock, kind):
    async with scanner_of(double_of(kind), "nobody") as (scanner, _):
        with pytest.raises(NoSuchOwner, match="has no user or organisation nobody"):
            await scanner.look()


async def test_single_sign_on_is_told(autojump_clock):
    github = double_of()
    github.sso.add("acme")
    async with scanner_of(github) as (scanner, _):
        with pytest.raises(ApiError, match="SAML enforcement") as refused_:
            await scanner.look()
    assert (refused_.value.exit_code, "approve the token at https://github.com" in refused_.value.hint) == (4, True)


async def test_an_older_server_that_refuses_the_query_is_asked_otherwise(autojump_clock):
    github = double_of()
    del github.description.graphql["RepositoryOwner"]["repositories"][1]["isArchived"]
    github.world.push("acme/app-2", {CI: TAGGED})
    async with scanner_of(github) as (scanner, _):
        await scanner.look()
        assert tagged(scanner) == [f"acme/app-2/{CI}"]


ODD = [
    "",
    "<html>",
    "[]",
    "[1]",
    "{}",
    "null",
    '"x"',
    '{"data": 1}',
    '{"data": {"repositoryOwner": {}}}',
    '{"data": [{}]}',
]


@pytest.mark.parametrize("body", ODD)
@pytest.mark.parametrize("kind", ["github", "gitea"])
async def test_what_is_no_such_api_at_all_is_told_as_that(autojump_clock, kind, body):
    host = Host(
        "git.test",
        kind,
        "http://git.test",
        "http://git.test/api",
        "http://git.test/graphql" if kind == "github" else "",
    )
    async with httpx.AsyncClient(transport=httpx.MockTransport(lambda _: httpx.Response(200, text=body))) as http:
        scanner = Scanner(GitHubApi(host, Token("token", "GH_TOKEN"), http), "acme")
        with contextlib.suppress(ApiError):
            await scanner.look()
        assert not scanner.found
