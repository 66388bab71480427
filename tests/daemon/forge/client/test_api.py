"""Tests for the forge API client: pagination, caching, rate limits and errors, in virtual time."""

from contextlib import aclosing, asynccontextmanager
from types import SimpleNamespace

import httpx
import pytest
import trio
import trio.testing

from coterie.forge.client.api import COUNTED_PAGES_MAX, GitHubApi, http_client
from coterie.forge.client.rate_limits import Bucket, RateLimiter
from coterie.forge.client.responses import ApiError, RateLimited
from coterie.forge.credentials.tokens import Token
from coterie.forge.hosts import apply_kind, parse_host
from coterie.forge.sync.added_poller import PUBLIC_HOST_INTERVAL_S
from coterie_protocols.errors import UserError
from support.fake_forge.forge import FakeForge, make_error_reply, make_json_reply
from support.fake_forge.server import serve_forge
from support.fake_web_server import Reply

START = 1_800_000_000
REPOS = "/orgs/acme/repos"


@pytest.fixture
def github():
    forge = FakeForge(clock=lambda: START + trio.current_time())
    for number in range(250):
        forge.state.push(f"acme/app-{number}", {"README.md": "hello"})
    yield forge
    assert not forge.validation_errors


@asynccontextmanager
async def open_api(github, token="token", **options):
    async with httpx.AsyncClient(transport=github.make_transport()) as http:
        host = parse_host("", {"GITHUB_API_URL": github.url})
        yield GitHubApi(host, Token(token, "GH_TOKEN"), http, rng=lambda: 0.0, **options)


async def test_consecutive_polls_share_a_connection(monkeypatch):
    now_s = 0.0
    monkeypatch.setattr("httpcore._async.http11.time", SimpleNamespace(monotonic=lambda: now_s))
    with serve_forge(FakeForge()) as forge:
        url = f"{forge.get_environment()['GITHUB_API_URL']}/repos/acme/app"
        async with http_client() as http:
            first = await http.get(url)
            now_s += PUBLIC_HOST_INTERVAL_S + 1
            second = await http.get(url)
    assert second.extensions["network_stream"] is first.extensions["network_stream"]


async def test_a_list_is_read_page_by_page(autojump_clock, github):
    async with open_api(github) as api:
        names = [repo["name"] async for page in api.iter_pages(REPOS) for repo in page.json()]
        assert (len(set(names)), api.requests) == (250, 3)


@pytest.mark.parametrize("document", [{"message": "hello"}, [{"title": "app"}], ["app"], 7, {}, ""])
async def test_a_malformed_list_raises_an_api_error(autojump_clock, github, document):
    github.queued_replies = [make_json_reply(document)]
    async with open_api(github) as api:
        with pytest.raises(ApiError, match="unexpected response format"):
            await api.list_all(REPOS, lambda repo: repo["name"])


async def test_an_unchanged_response_uses_no_quota(autojump_clock, github):
    async with open_api(github) as api:
        first = await api.get(REPOS)
        remaining = github.get_quota("token").remaining
        second = await api.get(REPOS)
        assert (second.is_unchanged, second.body) == (True, first.body)
        assert github.get_quota("token").remaining == remaining
        github.state.push("acme/app-1", {"README.md": "changed"})
        assert not (await api.get(REPOS, {"sort": "pushed"})).is_unchanged


async def test_the_redirect_of_a_renamed_repository_is_cached(autojump_clock, github):
    github.renamed_repos["acme/old"] = "acme/app-7"
    async with open_api(github) as api:
        for _ in range(2):
            assert (await api.get("/repos/acme/old")).json()["name"] == "app-7"
        assert [request.target for request in github.requests] == [
            "/repos/acme/old",
            "/repos/acme/app-7",
            "/repos/acme/app-7",
        ]


@pytest.mark.parametrize(
    ("rejection", "wait_s"),
    [
        (make_error_reply(403, "You have exceeded a secondary rate limit.", {"Retry-After": "7"}), 7),
        (make_error_reply(429, "Too many requests", {"Retry-After": "9"}), 9),
        (make_error_reply(403, "You have triggered an abuse detection mechanism."), 60),
        (make_error_reply(429, ""), 60),
    ],
)
async def test_a_throttled_request_is_retried_after_the_requested_delay(autojump_clock, github, rejection, wait_s):
    github.queued_replies.append(rejection)
    started_at = trio.current_time()
    async with open_api(github) as api:
        assert (await api.get(REPOS)).status == 200
        assert trio.current_time() - started_at == pytest.approx(wait_s)


async def test_an_exhausted_limit_is_awaited_only_if_it_resets_soon(autojump_clock, github):
    async with open_api(github) as api:
        await api.get(REPOS)
        github.get_quota("token").remaining = 0
        with pytest.raises(RateLimited) as limited:
            await api.get("/repos/acme/app-1")
        assert limited.value.exit_code == 75
        assert limited.value.wait_s == pytest.approx(3600, abs=2)
        request_count = len(github.requests)
        with pytest.raises(RateLimited):
            await api.get("/repos/acme/app-2")
        assert len(github.requests) == request_count, "further requests would risk a ban"
        await trio.sleep(3590)
        assert (await api.get("/repos/acme/app-2")).status == 200


async def test_part_of_the_rate_limit_is_reserved_for_the_token_owner(autojump_clock, github):
    github.get_quota("token").remaining = 1002
    async with open_api(github, limits=RateLimiter(reserved_fraction=0.2)) as api:
        for number in range(2):
            await api.get(f"/repos/acme/app-{number}")
        with pytest.raises(RateLimited):
            await api.get("/repos/acme/app-2")
    assert github.get_quota("token").remaining == 1000


async def test_reads_are_retried_after_a_server_error_but_writes_are_not(autojump_clock, github):
    github.queued_replies += [Reply(502), Reply(503)]
    async with open_api(github) as api:
        assert (await api.get("/repos/acme/app-1")).status == 200
        github.queued_replies.append(Reply(502))
        with pytest.raises(ApiError) as failed:
            await api.send("POST", "/repos/acme/app-1/statuses/abc", {"state": "success"})
    assert failed.value.status == 502
    assert not github.state.repos["acme/app-1"].statuses


async def test_writes_are_a_second_apart(autojump_clock, github):
    started_at = trio.current_time()
    async with open_api(github) as api:
        for state in ("pending", "success"):
            await api.send("POST", "/repos/acme/app-1/statuses/abc", {"state": state, "context": "coterie"})
        assert trio.current_time() - started_at == pytest.approx(1)
        response = await api.get("/repos/acme/app-1/commits/abc/statuses")
        assert [status["state"] for status in response.json()] == ["success", "pending"]


async def test_a_single_sign_on_error_includes_the_authorization_url(autojump_clock, github):
    github.sso.add("acme")
    async with open_api(github) as api:
        with pytest.raises(ApiError) as raised:
            await api.get("/repos/acme/app-1")
    assert "https://github.com/orgs/acme/sso?authorization_request=A1" in raised.value.hint


async def test_an_expired_token_error_names_the_token_source(autojump_clock, github):
    async with open_api(github, token="old") as api:
        with pytest.raises(ApiError, match="Bad credentials") as raised:
            await api.get("/repos/acme/app-1")
    assert (raised.value.exit_code, "GH_TOKEN" in raised.value.hint) == (4, True)


async def test_a_missing_permission_is_reported_without_a_retry(autojump_clock, github):
    github.queued_replies.append(
        make_error_reply(
            403, "Must have admin rights", {"X-RateLimit-Remaining": "9", "X-Accepted-OAuth-Scopes": "admin:org"}
        )
    )
    async with open_api(github) as api:
        with pytest.raises(ApiError, match="Must have admin rights") as raised:
            await api.send("POST", "/orgs/acme/actions/runners/registration-token")
        assert api.requests == 1
    assert "GH_TOKEN lacks a permission: admin:org" in raised.value.hint


async def test_the_token_is_never_sent_to_another_server(autojump_clock, github):
    github.queued_replies.append(Reply(200, {"Link": '<https://elsewhere.example/?page=2>; rel="next"'}, (b"[]",)))
    github.queued_replies.append(Reply(302, {"Location": "https://elsewhere.example/"}))
    async with open_api(github) as api:
        with pytest.raises(ApiError, match="links or redirects to another server"):
            [page async for page in api.iter_pages(REPOS)]
        with pytest.raises(ApiError, match="links or redirects to another server"):
            await api.get("/repos/acme/app-1")
        assert api.requests == 2


async def test_gitea_is_paged_at_the_address_in_use_whatever_its_links_say(autojump_clock):
    gitea = FakeForge("gitea")
    link = {"Link": '<http://root-url.test/api/v1/repos/search?page=2>; rel="next"'}
    gitea.queued_replies = [Reply(200, link, (b"[1]",)), Reply(200, {}, (b"[2]",))]
    async with httpx.AsyncClient(transport=gitea.make_transport()) as http:
        api = GitHubApi(apply_kind(parse_host(gitea.url, {}), "gitea"), Token("token", "GITEA_TOKEN"), http)
        pages = [page async for page in api.iter_pages("/repos/search")]
    assert pages[1].url == f"{gitea.url}/api/v1/repos/search?page=2"


async def test_a_counted_list_is_complete_or_fails(autojump_clock):
    def respond(request):
        page = int(request.url.params.get("page", 1))
        return httpx.Response(200, headers={"X-Total-Count": request.url.params["total"]}, json=[{"id": page}])

    async with httpx.AsyncClient(transport=httpx.MockTransport(respond)) as http:
        api = GitHubApi(apply_kind(parse_host("https://forge.test", {}), "gitea"), None, http)
        assert len(await api.list_all("/items", dict, params={"total": COUNTED_PAGES_MAX})) == COUNTED_PAGES_MAX
        too_long = {"total": COUNTED_PAGES_MAX + 1}
        with pytest.raises(ApiError, match=f"has more than {COUNTED_PAGES_MAX} pages"):
            await api.list_all("/items", dict, params=too_long)
        async with aclosing(api.iter_pages("/items", too_long)) as pages:  # a poller reads only the newest items
            assert [(await anext(pages)).json() for _ in range(2)] == [[{"id": 1}], [{"id": 2}]]


async def test_graphql_returns_partial_data_with_errors(autojump_clock, github):
    github.state.repos["acme/app-1"].fails = True
    async with open_api(github) as api:
        result = await api.graphql('{ a: repository(owner: "acme", name: "app-1") { name } rateLimit { cost } }')
        assert result.data == {"a": None, "rateLimit": {"cost": 1}}
        assert "Something went wrong" in result.errors[0]["message"]
        with pytest.raises(ApiError, match="field 'nonsense' on type 'Query'"):
            await api.graphql("{ nonsense }")


@pytest.mark.parametrize(
    ("name", "proxy"),
    [("ALL_PROXY", "socks5://127.0.0.1:1"), ("HTTPS_PROXY", "foo://x"), ("HTTP_PROXY", "http://[::1")],
)
async def test_an_unusable_proxy_is_reported(name, proxy, monkeypatch):
    monkeypatch.setenv(name, proxy)
    with pytest.raises(UserError, match="proxy"):
        async with http_client():
            pass


async def test_a_graphql_rate_limit_with_status_200_is_retried(autojump_clock, github):
    document = {"errors": [{"type": "RATE_LIMITED", "message": "API rate limit exceeded for user ID 1."}]}
    github.queued_replies.append(make_json_reply(document, headers={"Retry-After": "20"}))
    started_at = trio.current_time()
    async with open_api(github) as api:
        assert (await api.graphql("{ rateLimit { cost } }")).data == {"rateLimit": {"cost": 1}}
    assert trio.current_time() - started_at == pytest.approx(20)


async def test_waiting_for_one_bucket_does_not_block_another(autojump_clock, github):
    async with open_api(github) as api:
        await api.graphql("{ rateLimit { cost } }")
        github.get_quota("token", "graphql").remaining = 0
        api.limits.buckets["graphql"] = Bucket(5000, 0, trio.current_time() + 60)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(api.graphql, "{ rateLimit { cost } }")
            await trio.testing.wait_all_tasks_blocked()
            with trio.fail_after(1):
                await api.get("/repos/acme/app-1")
            nursery.cancel_scope.cancel()
