"""Tests that the scanner finds tagged workflows with few requests, and that one failure does not hide the others."""

import contextlib
from contextlib import asynccontextmanager

import httpx
import pytest
import trio

from coterie.forge.client.api import GitHubApi
from coterie.forge.client.responses import ApiError, NoSuchOwner, RateLimited
from coterie.forge.credentials.tokens import Token
from coterie.forge.discovery.scanner import FULL_SCAN_INTERVAL_S, RETRY_S, UNREADABLE_MESSAGE, RepositoryScanner
from coterie.forge.hosts import Host, detect_forge, parse_host
from support.fake_forge.forge import FakeForge, make_error_reply, make_json_reply

START = 1_800_000_000
TAGGED = "on: push\nenv:\n  P2P_TAGS: p2p-only\njobs: {a: {runs-on: ubuntu-latest, steps: [{run: date}]}}\n"
PLAIN = "on: push\njobs: {a: {runs-on: ubuntu-latest, steps: [{run: date}]}}\n"
CI = ".github/workflows/ci.yml"


@asynccontextmanager
async def open_scanner(forge, owner="acme", token="token"):
    async with httpx.AsyncClient(transport=forge.make_transport()) as http:
        host = parse_host(forge.url, {"GITHUB_API_URL": forge.url, "GITHUB_SERVER_URL": forge.url})
        if forge.kind != "github":
            host = await detect_forge(parse_host(forge.url, {}), http)
        api = GitHubApi(host, Token(token, "GH_TOKEN") if token else None, http, rng=lambda: 0.0)
        yield RepositoryScanner(api, owner), api


def make_forge(kind="github", repositories=3):
    forge = FakeForge(kind, clock=lambda: START + trio.current_time())
    for number in range(repositories):
        forge.state.push(f"acme/app-{number}", {CI: PLAIN, "README.md": "hello"})
    return forge


def list_tagged(scanner):
    return sorted(
        f"{result.repository.full_name}/{workflow.path}"
        for result in scanner.results.values()
        for workflow in result.workflows
    )


async def test_a_scan_takes_one_request_per_hundred_repositories_and_one_when_idle(autojump_clock):
    github = make_forge(repositories=250)
    github.state.push("acme/app-77", {".github/workflows/scrape.yaml": TAGGED})
    async with open_scanner(github) as (scanner, api):
        assert len(await scanner.scan()) == 250
        assert (api.requests, list_tagged(scanner)) == (3, ["acme/app-77/.github/workflows/scrape.yaml"])
        tag = next(result for result in scanner.results.values() if result.workflows).workflows[0].tags.tags[0]
        assert (tag.name, tag.line) == ("p2p-only", 3)
        assert (await scanner.scan(), api.requests) == ([], 4)
    assert not github.validation_errors


async def test_only_pushed_repositories_are_read_again(autojump_clock):
    github = make_forge()
    async with open_scanner(github) as (scanner, api):
        await scanner.scan()
        github.state.push("acme/app-1", {"README.md": "changed"})
        assert [result.repository.full_name for result in await scanner.scan()] == ["acme/app-1"]
        assert api.requests == 2, "the workflows directory is unchanged"
        github.state.push("acme/app-2", {CI: TAGGED})
        github.state.push("acme/new", {CI: TAGGED})
        assert len(await scanner.scan()) == 2
        assert (api.requests, list_tagged(scanner)) == (4, [f"acme/app-2/{CI}", f"acme/new/{CI}"])


@pytest.mark.parametrize("page_max", [60, 10])
async def test_the_page_size_shrinks_when_a_query_is_too_large(autojump_clock, page_max):
    github = make_forge(repositories=120)
    github.page_max = page_max
    async with open_scanner(github) as (scanner, _):
        assert len(await scanner.scan()) == 120


async def test_unusual_repositories_and_files_do_not_hide_the_others(autojump_clock):
    github = make_forge()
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
    async with open_scanner(github) as (scanner, _):
        await scanner.scan()
        assert scanner.unreadable == 1
        names = [name.rpartition("/")[2] for name in list_tagged(scanner)]
        assert names == ["bom.yml", "broken.yml", "long.yml"]
        odd = next(result for result in scanner.results.values() if result.workflows)
        assert next(workflow for workflow in odd.workflows if workflow.path.endswith("broken.yml")).tags.problems
        assert not any(result.problem for result in scanner.results.values())


async def test_unreadable_repositories_are_retried_only_after_a_delay(autojump_clock):
    github = make_forge()
    github.routes["POST /graphql"] = lambda _: make_error_reply(403, "Resource not accessible by personal access token")
    github.routes["GET /repos/{owner}/{repo}/contents/{path}"] = lambda _: make_error_reply(
        451, "Repository access blocked"
    )
    async with open_scanner(github) as (scanner, api):
        await scanner.scan()
        assert [result.problem for result in scanner.results.values()] == [UNREADABLE_MESSAGE] * 3
        before = api.requests
        assert (await scanner.scan(), api.requests - before) == ([], 1)
        await trio.sleep(RETRY_S)
        assert (len(await scanner.scan()), api.requests - before) == (3, 5)


async def test_an_interrupted_scan_loses_no_push(autojump_clock):
    github = make_forge(repositories=60)
    async with open_scanner(github) as (scanner, _):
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


async def test_deletions_and_renames_are_detected_within_an_hour(autojump_clock):
    github = make_forge()
    async with open_scanner(github) as (scanner, _):
        await scanner.scan()
        del github.state.repos["acme/app-0"]
        github.state.repos["acme/app-1"].name = "renamed"
        await trio.sleep(FULL_SCAN_INTERVAL_S)
        assert [result.repository.full_name for result in await scanner.scan()] == ["acme/renamed"]
        assert len(scanner.results) == 2


async def test_falls_back_to_rest_without_graphql_access(autojump_clock):
    github = make_forge()
    github.state.push("acme/app-2", {CI: TAGGED}, private=True)
    github.routes["POST /graphql"] = lambda _: make_error_reply(403, "Resource not accessible by personal access token")
    async with open_scanner(github) as (scanner, api):
        await scanner.scan()
        assert list_tagged(scanner) == [f"acme/app-2/{CI}"]
        before = api.requests
        assert (await scanner.scan(), api.requests - before) == ([], 1)
    assert not github.validation_errors


async def test_without_a_token_public_repositories_are_found(autojump_clock):
    github = make_forge()
    github.state.push("acme/open", {CI: TAGGED})
    github.state.push("acme/closed", {CI: TAGGED}, private=True)
    async with open_scanner(github, token="") as (scanner, _):
        await scanner.scan()
        assert list_tagged(scanner) == [f"acme/open/{CI}"]


async def test_own_private_repositories_are_found_without_graphql(autojump_clock):
    github = make_forge()
    github.state.users.add("ada")
    github.state.push("ada/closed", {CI: TAGGED}, private=True)
    github.routes["POST /graphql"] = lambda _: make_error_reply(404, "Not Found")
    async with open_scanner(github, "ada") as (scanner, _):
        await scanner.scan()
        assert list_tagged(scanner) == [f"ada/closed/{CI}"]


async def test_a_rate_limited_scan_keeps_its_results_and_resumes_later(autojump_clock):
    github = make_forge(repositories=40)
    github.state.push("acme/first", {CI: TAGGED})
    async with open_scanner(github, token="") as (scanner, _):
        github.get_quota("").remaining = 20
        with pytest.raises(RateLimited):
            await scanner.scan()
        assert len(scanner.results) == 41
        assert any(result.problem for result in scanner.results.values())
        await trio.sleep(3700)
        await scanner.scan()
        assert list_tagged(scanner) == [f"acme/first/{CI}"]


@pytest.mark.parametrize(("kind", "directory"), [("gitea", ".gitea/workflows"), ("forgejo", ".forgejo/workflows")])
async def test_gitea_and_forgejo_use_their_own_workflow_directories(autojump_clock, kind, directory):
    gitea = make_forge(kind, repositories=60)
    gitea.state.push("acme/app-3", {f"{directory}/ci.yml": TAGGED})
    gitea.state.push("acme/app-4", {CI: TAGGED})
    async with open_scanner(gitea) as (scanner, api):
        assert len(await scanner.scan()) == 60
        assert list_tagged(scanner) == [f"acme/app-3/{directory}/ci.yml", f"acme/app-4/{CI}"]
        before = api.requests
        assert (await scanner.scan(), api.requests - before) == ([], 1)
    assert not gitea.validation_errors


@pytest.mark.parametrize("kind", ["github", "gitea"])
async def test_an_unknown_owner_is_reported(autojump_clock, kind):
    async with open_scanner(make_forge(kind), "missing") as (scanner, _):
        with pytest.raises(NoSuchOwner, match="user or organization missing not found"):
            await scanner.scan()


async def test_a_single_sign_on_error_is_reported(autojump_clock):
    github = make_forge()
    github.sso.add("acme")
    async with open_scanner(github) as (scanner, _):
        with pytest.raises(ApiError, match="SAML enforcement") as raised:
            await scanner.scan()
    assert (raised.value.exit_code, "authorize the token at https://github.com" in raised.value.hint) == (4, True)


@pytest.mark.slow
async def test_falls_back_to_rest_when_an_older_server_rejects_the_query(autojump_clock):
    github = make_forge()
    message = "Field 'repositories' doesn't accept argument 'isArchived'"
    github.routes["POST /graphql"] = lambda _: make_json_reply({"errors": [{"message": message}]})
    github.state.push("acme/app-2", {CI: TAGGED})
    async with open_scanner(github) as (scanner, _):
        await scanner.scan()
        assert list_tagged(scanner) == [f"acme/app-2/{CI}"]


MALFORMED_BODIES = [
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


@pytest.mark.parametrize("body", MALFORMED_BODIES)
@pytest.mark.parametrize("kind", ["github", "gitea"])
async def test_a_malformed_response_yields_no_results(autojump_clock, kind, body):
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
