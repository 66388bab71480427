"""Tagged workflows are found with few requests, and nothing that is broken keeps the others from being found."""

import contextlib
from contextlib import asynccontextmanager

import httpx
import pytest
import trio

from coterie.forge.api import GitHubApi
from coterie.forge.hosts import Host, detect_forge, parse_host
from coterie.forge.responses import ApiError, NoSuchOwner, RateLimited
from coterie.forge.scanner import FULL_SCAN_INTERVAL_S, RETRY_S, UNREADABLE_MESSAGE, RepositoryScanner
from coterie.forge.tokens import Token
from support.fake_forge.forge import FakeForge, make_error_reply

START = 1_800_000_000
TAGGED = "on: push\nenv:\n  P2P_TAGS: p2p-only\njobs: {a: {runs-on: ubuntu-latest, steps: [{run: date}]}}\n"
PLAIN = "on: push\njobs: {a: {runs-on: ubuntu-latest, steps: [{run: date}]}}\n"
CI = ".github/workflows/ci.yml"


@asynccontextmanager
async def scanner_of(double, owner="acme", token="token"):
    async with httpx.AsyncClient(transport=double.make_transport()) as http:
        host = parse_host(double.url, {"GITHUB_API_URL": double.url, "GITHUB_SERVER_URL": double.url})
        if double.kind != "github":
            host = await detect_forge(parse_host(double.url, {}), http)
        api = GitHubApi(host, Token(token, "GH_TOKEN") if token else None, http, rng=lambda: 0.0)
        yield RepositoryScanner(api, owner), api


def double_of(kind="github", repositories=3):
    double = FakeForge(kind, clock=lambda: START + trio.current_time())
    for number in range(repositories):
        double.state.push(f"acme/app-{number}", {CI: PLAIN, "README.md": "hello"})
    return double


def tagged(scanner):
    return sorted(
        f"{found.repository.full_name}/{each.path}" for found in scanner.results.values() for each in found.workflows
    )


async def test_a_hundred_repositories_take_one_request_and_an_idle_look_takes_one(autojump_clock):
    github = double_of(repositories=250)
    github.state.push("acme/app-77", {".github/workflows/scrape.yaml": TAGGED})
    async with scanner_of(github) as (scanner, api):
        assert len(await scanner.scan()) == 250
        assert (api.requests, tagged(scanner)) == (3, ["acme/app-77/.github/workflows/scrape.yaml"])
        tag = next(found for found in scanner.results.values() if found.workflows).workflows[0].tags.tags[0]
        assert (tag.name, tag.line) == ("p2p-only", 3)
        assert (await scanner.scan(), api.requests) == ([], 4)
    assert not github.validation_errors


async def test_only_what_was_pushed_is_read_again(autojump_clock):
    github = double_of()
    async with scanner_of(github) as (scanner, api):
        await scanner.scan()
        github.state.push("acme/app-1", {"README.md": "changed"})
        assert [found.repository.full_name for found in await scanner.scan()] == ["acme/app-1"]
        assert api.requests == 2, "the folder of workflows is as it was"
        github.state.push("acme/app-2", {CI: TAGGED})
        github.state.push("acme/new", {CI: TAGGED})
        assert len(await scanner.scan()) == 2
        assert (api.requests, tagged(scanner)) == (4, [f"acme/app-2/{CI}", f"acme/new/{CI}"])


@pytest.mark.parametrize("page_max", [60, 10])
async def test_less_is_asked_for_where_the_query_was_too_large(autojump_clock, page_max):
    github = double_of(repositories=120)
    github.page_max = page_max
    async with scanner_of(github) as (scanner, _):
        assert len(await scanner.scan()) == 120


async def test_odd_repositories_and_files_do_not_hide_the_others(autojump_clock):
    github = double_of()
    github.state.repos["acme/app-1"].fails = True
    github.state.push(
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
    github.state.push("acme/empty", {})
    github.state.push("acme/old", {CI: TAGGED}, archived=True)
    async with scanner_of(github) as (scanner, _):
        await scanner.scan()
        assert scanner.unreadable == 1
        names = [name.rpartition("/")[2] for name in tagged(scanner)]
        assert names == ["bom.yml", "broken.yml", "long.yml"]
        odd = next(found for found in scanner.results.values() if found.workflows)
        assert next(each for each in odd.workflows if each.path.endswith("broken.yml")).tags.problems
        assert not any(found.problem for found in scanner.results.values())


async def test_what_can_never_be_read_does_not_cost_a_request_at_each_look(autojump_clock):
    github = double_of()
    github.routes["POST /graphql"] = lambda _: make_error_reply(403, "Resource not accessible by personal access token")
    github.routes["GET /repos/{owner}/{repo}/contents/{path}"] = lambda _: make_error_reply(
        451, "Repository access blocked"
    )
    async with scanner_of(github) as (scanner, api):
        await scanner.scan()
        assert [found.problem for found in scanner.results.values()] == [UNREADABLE_MESSAGE] * 3
        before = api.requests
        assert (await scanner.scan(), api.requests - before) == ([], 1)
        await trio.sleep(RETRY_S)
        assert (len(await scanner.scan()), api.requests - before) == (3, 5)


async def test_a_look_that_was_cut_short_loses_no_push(autojump_clock):
    github = double_of(repositories=60)
    async with scanner_of(github) as (scanner, _):
        await scanner.scan()
        for number in range(60):
            github.state.push(f"acme/app-{number}", {"README.md": "changed"})
        graphql = github.routes["POST /graphql"]
        github.routes["POST /graphql"] = lambda call: (
            make_error_reply(500, "") if call.body["variables"]["after"] else graphql(call)
        )
        with pytest.raises(ApiError):
            await scanner.scan()
        github.routes["POST /graphql"] = graphql
        assert len(await scanner.scan()) == 35


async def test_what_was_deleted_or_renamed_is_noticed_within_an_hour(autojump_clock):
    github = double_of()
    async with scanner_of(github) as (scanner, _):
        await scanner.scan()
        del github.state.repos["acme/app-0"]
        github.state.repos["acme/app-1"].name = "renamed"
        await trio.sleep(FULL_SCAN_INTERVAL_S)
        assert [found.repository.full_name for found in await scanner.scan()] == ["acme/renamed"]
        assert len(scanner.results) == 2


async def test_a_token_without_graphql_gets_the_same_by_other_requests(autojump_clock):
    github = double_of()
    github.state.push("acme/app-2", {CI: TAGGED}, private=True)
    github.routes["POST /graphql"] = lambda _: make_error_reply(403, "Resource not accessible by personal access token")
    async with scanner_of(github) as (scanner, api):
        await scanner.scan()
        assert tagged(scanner) == [f"acme/app-2/{CI}"]
        before = api.requests
        assert (await scanner.scan(), api.requests - before) == ([], 1)
    assert not github.validation_errors


async def test_without_a_token_public_repositories_are_found(autojump_clock):
    github = double_of()
    github.state.push("acme/open", {CI: TAGGED})
    github.state.push("acme/closed", {CI: TAGGED}, private=True)
    async with scanner_of(github, token="") as (scanner, _):
        await scanner.scan()
        assert tagged(scanner) == [f"acme/open/{CI}"]


async def test_own_private_repositories_are_found_without_graphql(autojump_clock):
    github = double_of()
    github.state.users.add("ada")
    github.state.push("ada/closed", {CI: TAGGED}, private=True)
    github.routes["POST /graphql"] = lambda _: make_error_reply(404, "Not Found")
    async with scanner_of(github, "ada") as (scanner, _):
        await scanner.scan()
        assert tagged(scanner) == [f"ada/closed/{CI}"]


async def test_what_was_found_before_the_limit_is_kept_and_the_rest_found_later(autojump_clock):
    github = double_of(repositories=40)
    github.state.push("acme/first", {CI: TAGGED})
    async with scanner_of(github, token="") as (scanner, _):
        github.get_quota("").remaining = 20
        with pytest.raises(RateLimited):
            await scanner.scan()
        assert len(scanner.results) == 41
        assert any(found.problem for found in scanner.results.values())
        await trio.sleep(3700)
        await scanner.scan()
        assert tagged(scanner) == [f"acme/first/{CI}"]


@pytest.mark.parametrize(("kind", "folder"), [("gitea", ".gitea/workflows"), ("forgejo", ".forgejo/workflows")])
async def test_gitea_and_forgejo_are_asked_for_their_own_folders(autojump_clock, kind, folder):
    gitea = double_of(kind, repositories=60)
    gitea.state.push("acme/app-3", {f"{folder}/ci.yml": TAGGED})
    gitea.state.push("acme/app-4", {CI: TAGGED})
    async with scanner_of(gitea) as (scanner, api):
        assert len(await scanner.scan()) == 60
        assert tagged(scanner) == [f"acme/app-3/{folder}/ci.yml", f"acme/app-4/{CI}"]
        before = api.requests
        assert (await scanner.scan(), api.requests - before) == ([], 1)
    assert not gitea.validation_errors


@pytest.mark.parametrize("kind", ["github", "gitea"])
async def test_an_owner_that_is_not_there_is_named(autojump_clock, kind):
    async with scanner_of(double_of(kind), "nobody") as (scanner, _):
        with pytest.raises(NoSuchOwner, match="has no user or organisation nobody"):
            await scanner.scan()


async def test_single_sign_on_is_told(autojump_clock):
    github = double_of()
    github.sso.add("acme")
    async with scanner_of(github) as (scanner, _):
        with pytest.raises(ApiError, match="SAML enforcement") as refused_:
            await scanner.scan()
    assert (refused_.value.exit_code, "approve the token at https://github.com" in refused_.value.hint) == (4, True)


async def test_an_older_server_that_refuses_the_query_is_asked_otherwise(autojump_clock):
    github = double_of()
    del github.description.graphql["RepositoryOwner"]["repositories"][1]["isArchived"]
    github.state.push("acme/app-2", {CI: TAGGED})
    async with scanner_of(github) as (scanner, _):
        await scanner.scan()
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
        scanner = RepositoryScanner(GitHubApi(host, Token("token", "GH_TOKEN"), http), "acme")
        with contextlib.suppress(ApiError):
            await scanner.scan()
        assert not scanner.results
