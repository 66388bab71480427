"""The client asks as the API wants to be asked, and says what a refusal means. Time is virtual."""

from contextlib import asynccontextmanager

import httpx
import pytest
import trio
import trio.testing

from coterie.forge.api import GitHubApi, http_client
from coterie.forge.hosts import parse_host
from coterie.forge.rate_limits import Bucket, RateLimiter
from coterie.forge.responses import ApiError, RateLimited
from coterie.forge.tokens import Token
from coterie_protocols.errors import UserError
from support.fake_forge.forge import FakeForge, make_error_reply, make_json_reply
from support.fake_web_server import Reply

START = 1_800_000_000
REPOS = "/orgs/acme/repos"


@pytest.fixture
def github():
    double = FakeForge(clock=lambda: START + trio.current_time())
    for number in range(250):
        double.state.push(f"acme/app-{number}", {"README.md": "hello"})
    yield double
    assert not double.validation_errors


@asynccontextmanager
async def api_of(github, token="token", **options):
    async with httpx.AsyncClient(transport=github.make_transport()) as http:
        host = parse_host("", {"GITHUB_API_URL": github.url})
        yield GitHubApi(host, Token(token, "GH_TOKEN"), http, rng=lambda: 0.0, **options)


async def test_a_list_is_read_page_by_page(autojump_clock, github):
    async with api_of(github) as api:
        names = [repo["name"] async for page in api.iter_pages(REPOS) for repo in page.json()]
        assert (len(set(names)), api.requests) == (250, 3)


@pytest.mark.parametrize("told", [{"message": "hello"}, [{"title": "app"}], ["app"], 7])
async def test_a_list_in_another_form_is_an_error_of_the_api(autojump_clock, github, told):
    github.queued_replies = [make_json_reply(told)]
    async with api_of(github) as api:
        with pytest.raises(ApiError, match="answers as no such API does"):
            await api.list_all(REPOS, lambda repo: repo["name"])


async def test_what_did_not_change_costs_nothing_of_the_limit(autojump_clock, github):
    async with api_of(github) as api:
        first = await api.get(REPOS)
        left = github.get_quota("token").remaining
        second = await api.get(REPOS)
        assert (second.is_unchanged, second.body) == (True, first.body)
        assert github.get_quota("token").remaining == left
        github.state.push("acme/app-1", {"README.md": "changed"})
        assert not (await api.get(REPOS, {"sort": "pushed"})).is_unchanged


async def test_a_renamed_repository_is_asked_for_by_its_new_name_from_then_on(autojump_clock, github):
    github.renamed_repos["acme/old"] = "acme/app-7"
    async with api_of(github) as api:
        for _ in range(2):
            assert (await api.get("/repos/acme/old")).json()["name"] == "app-7"
        assert [asked.target for asked in github.requests] == [
            "/repos/acme/old",
            "/repos/acme/app-7",
            "/repos/acme/app-7",
        ]


@pytest.mark.parametrize(
    ("refusal", "waits_s"),
    [
        (make_error_reply(403, "You have exceeded a secondary rate limit.", {"Retry-After": "7"}), 7),
        (make_error_reply(429, "Too many requests", {"Retry-After": "9"}), 9),
        (make_error_reply(403, "You have triggered an abuse detection mechanism."), 60),
        (make_error_reply(429, ""), 60),
    ],
)
async def test_a_refused_request_is_repeated_when_the_server_wants_it(autojump_clock, github, refusal, waits_s):
    github.queued_replies.append(refusal)
    began = trio.current_time()
    async with api_of(github) as api:
        assert (await api.get(REPOS)).status == 200
        assert trio.current_time() - began == pytest.approx(waits_s)


async def test_an_empty_limit_is_waited_for_only_if_that_is_soon(autojump_clock, github):
    async with api_of(github) as api:
        await api.get(REPOS)
        github.get_quota("token").remaining = 0
        with pytest.raises(RateLimited) as limited:
            await api.get("/repos/acme/app-1")
        assert limited.value.exit_code == 75
        assert limited.value.wait_s == pytest.approx(3600, abs=2)
        asked = len(github.requests)
        with pytest.raises(RateLimited):
            await api.get("/repos/acme/app-2")
        assert len(github.requests) == asked, "who goes on asking is banned"
        await trio.sleep(3590)
        assert (await api.get("/repos/acme/app-2")).status == 200


async def test_a_part_of_the_limit_is_left_for_the_person_with_the_same_token(autojump_clock, github):
    github.get_quota("token").remaining = 1002
    async with api_of(github, limits=RateLimiter(reserved_fraction=0.2)) as api:
        for number in range(2):
            await api.get(f"/repos/acme/app-{number}")
        with pytest.raises(RateLimited):
            await api.get("/repos/acme/app-2")
    assert github.get_quota("token").remaining == 1000


async def test_a_read_is_repeated_after_a_fault_and_a_write_is_not(autojump_clock, github):
    github.queued_replies += [Reply(502), Reply(503)]
    async with api_of(github) as api:
        assert (await api.get("/repos/acme/app-1")).status == 200
        github.queued_replies.append(Reply(502))
        with pytest.raises(ApiError) as failed:
            await api.send("POST", "/repos/acme/app-1/statuses/abc", {"state": "success"})
    assert failed.value.status == 502
    assert not github.state.repos["acme/app-1"].statuses


async def test_writes_are_a_second_apart(autojump_clock, github):
    began = trio.current_time()
    async with api_of(github) as api:
        for state in ("pending", "success"):
            await api.send("POST", "/repos/acme/app-1/statuses/abc", {"state": state, "context": "coterie"})
        assert trio.current_time() - began == pytest.approx(1)
        told = await api.get("/repos/acme/app-1/commits/abc/statuses")
        assert [status["state"] for status in told.json()] == ["success", "pending"]


async def test_single_sign_on_is_told_with_the_page_to_approve_the_token(autojump_clock, github):
    github.sso.add("acme")
    async with api_of(github) as api:
        with pytest.raises(ApiError) as refused_:
            await api.get("/repos/acme/app-1")
    assert "https://github.com/orgs/acme/sso?authorization_request=A1" in refused_.value.hint


async def test_a_token_that_ended_is_told_with_its_source(autojump_clock, github):
    async with api_of(github, token="old") as api:
        with pytest.raises(ApiError, match="Bad credentials") as refused_:
            await api.get("/repos/acme/app-1")
    assert (refused_.value.exit_code, "GH_TOKEN" in refused_.value.hint) == (4, True)


async def test_a_missing_right_is_told_and_not_asked_for_again(autojump_clock, github):
    github.queued_replies.append(
        make_error_reply(
            403, "Must have admin rights", {"X-RateLimit-Remaining": "9", "X-Accepted-OAuth-Scopes": "admin:org"}
        )
    )
    async with api_of(github) as api:
        with pytest.raises(ApiError, match="Must have admin rights") as refused_:
            await api.send("POST", "/orgs/acme/actions/runners/registration-token")
        assert api.requests == 1
    assert "GH_TOKEN lacks a right: admin:org" in refused_.value.hint


async def test_the_token_goes_to_no_other_server(autojump_clock, github):
    github.queued_replies.append(Reply(200, {"Link": '<https://elsewhere.example/?page=2>; rel="next"'}, (b"[]",)))
    github.queued_replies.append(Reply(302, {"Location": "https://elsewhere.example/"}))
    async with api_of(github) as api:
        with pytest.raises(ApiError, match="refers to another server"):
            [page async for page in api.iter_pages(REPOS)]
        with pytest.raises(ApiError, match="refers to another server"):
            await api.get("/repos/acme/app-1")
        assert api.requests == 2


async def test_graphql_gives_what_it_found_beside_what_went_wrong(autojump_clock, github):
    github.state.repos["acme/app-1"].fails = True
    async with api_of(github) as api:
        found = await api.graphql('{ a: repository(owner: "acme", name: "app-1") { name } rateLimit { cost } }')
        assert found.data == {"a": None, "rateLimit": {"cost": 1}}
        assert "Something went wrong" in found.errors[0]["message"]
        with pytest.raises(ApiError, match="Field 'nonsense' doesn't exist on type 'Query'"):
            await api.graphql("{ nonsense }")


@pytest.mark.parametrize(
    ("name", "proxy"),
    [("ALL_PROXY", "socks5://127.0.0.1:1"), ("HTTPS_PROXY", "foo://x"), ("HTTP_PROXY", "http://[::1")],
)
async def test_a_proxy_that_cannot_be_used_is_told(name, proxy, monkeypatch):
    monkeypatch.setenv(name, proxy)
    with pytest.raises(UserError, match="proxy"):
        async with http_client():
            pass


async def test_graphql_that_refuses_with_200_is_asked_again_when_it_wants_that(autojump_clock, github):
    told = {"errors": [{"type": "RATE_LIMITED", "message": "API rate limit exceeded for user ID 1."}]}
    github.queued_replies.append(make_json_reply(told, headers={"Retry-After": "20"}))
    began = trio.current_time()
    async with api_of(github) as api:
        assert (await api.graphql("{ rateLimit { cost } }")).data == {"rateLimit": {"cost": 1}}
    assert trio.current_time() - began == pytest.approx(20)


async def test_who_waits_for_one_limit_holds_up_nobody_with_another(autojump_clock, github):
    async with api_of(github) as api:
        await api.graphql("{ rateLimit { cost } }")
        github.get_quota("token", "graphql").remaining = 0
        api.limits.buckets["graphql"] = Bucket(5000, 0, trio.current_time() + 60)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(api.graphql, "{ rateLimit { cost } }")
            await trio.testing.wait_all_tasks_blocked()
            with trio.fail_after(1):
                await api.get("/repos/acme/app-1")
            nursery.cancel_scope.cancel()
