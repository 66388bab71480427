"""Which of a job's requests reach the forge with the relay's credential."""

import base64
import json
from contextlib import asynccontextmanager, nullcontext
from dataclasses import replace
from itertools import count, product
from unittest.mock import AsyncMock, Mock

import httpx
import pytest

from coterie.features.monitoring.notifications.pull_request_comments import MARKER
from coterie.features.relay.api.imitation import reject_reserved_comment
from coterie.features.relay.git.closing_keywords import reject_foreign_closing
from coterie.features.relay.git.git_protocol import RefUpdate
from coterie.features.relay.grant import RelayError
from coterie.features.relay.protection import is_branch_protected, is_tag_protected
from coterie.features.relay.ref_rules import RefRules
from coterie.forge.client.api import GitHubApi
from coterie.forge.client.responses import ApiError, ApiResponse, RateLimited
from coterie.forge.hosts import parse_host
from coterie_protocols.workflow.authority.token_permissions import WRITE_ALL
from support.relay_harness import TOKEN, open_relayed_job

HOST = parse_host("https://forge.test", {})
CREDENTIAL = "credential-of-the-daemon"
RATE_LIMIT = {f"x-ratelimit-{name}": "7" for name in ("limit", "remaining", "reset", "resource", "used")}


@asynccontextmanager
async def open_job(tmp_path, permissions, url=f"{HOST.web}/acme/app", document=(), documents=None, **options):
    """Yield a job and the requests that the forge receives. Its only protected branch is `main`.

    `documents` has the answers for paths within the repository, and `document` adds fields to all other answers.
    """
    received, answers = [], {"/releases": [], "/rulesets": [], **(documents or {})}

    def respond(request):
        received.append(request)
        body = {"protected": request.url.path.endswith("/main"), "commit": {"sha": "b", "parents": [{"sha": "a"}]}}
        body.update(document)
        headers = {"link": f'<{HOST.api}/repositories/1/issues?page=2>; rel="next"', "set-cookie": "session=1"}
        headers |= RATE_LIMIT
        if request.method == "GET" and (path := request.url.path.partition("/acme/app")[2]) in answers:
            body, headers = answers[path], {}
        return httpx.Response(200, headers=headers, stream=httpx.ByteStream(json.dumps(body).encode()))

    options |= {"host": HOST, "credential": CREDENTIAL, "transport": httpx.MockTransport(respond)}
    async with open_relayed_job(tmp_path, url, permissions, **options) as job:
        yield job, received


async def test_a_route_needs_its_permission(tmp_path):
    async with open_job(tmp_path, {"issues": "write", "contents": "read"}) as (job, received):
        comment = await job.call_api("POST", "/repos/Acme/app/issues/1/comments?sudo=root", {"body": "x"}, Sudo="root")
        release = await job.call_api("POST", "/repos/acme/app/releases", {})
    [request] = (request for request in received if request.method != "GET")
    assert (comment.status_code, str(request.url)) == (200, f"{HOST.api}/repos/acme/app/issues/1/comments")
    assert request.headers["authorization"] == f"Bearer {CREDENTIAL}"
    assert "sudo" not in request.headers
    assert "set-cookie" not in comment.headers
    assert RATE_LIMIT.items() <= dict(comment.headers).items()
    assert comment.links["next"]["url"].startswith(job.env["GITHUB_API_URL"])
    assert (release.status_code, "`contents: write`" in release.json()["message"]) == (403, True)


async def test_no_permission_reaches_settings_workflows_or_other_repositories(tmp_path):
    denied = [
        ("PATCH", "/repos/acme/app", {"private": False}),
        ("DELETE", "/repos/acme/app", None),
        ("GET", "/repos/acme/app/hooks", None),
        ("PUT", "/repos/acme/app/collaborators/eve", {}),
        ("DELETE", "/repos/acme/app/branches/main/protection", None),
        ("PUT", "/repos/acme/app/pulls/1/merge", {}),
        ("POST", "/repos/acme/app/pulls/1/reviews", {"event": "APPROVE"}),
        ("POST", "/repos/acme/app/statuses/abc", {"context": "coterie: ci.yml / test", "state": "success"}),
        ("POST", "/repos/acme/app/check-runs", {"context": "other", "name": "coterie: ci.yml / test"}),
        ("PUT", "/repos/acme/app/contents/.github/workflows/ci.yml", {"branch": "other"}),
        ("PUT", "/repos/acme/app/contents/a/%2e%2e/.github/workflows/ci.yml", {"branch": "other"}),
        ("PUT", "/repos/acme/app/contents/README.md", {}),
        ("PUT", "/repos/acme/app/contents/README.md", {"branch": "other", "Branch": "main"}),
        ("POST", "/repos/acme/app-two/issues", {}),
        ("POST", "/user/keys", {}),
    ]
    async with open_job(tmp_path, WRITE_ALL) as (job, received):
        for call in denied:
            assert (await job.call_api(*call)).status_code in (400, 403), call
    assert [request.url.path for request in received] == ["/api/v3/repos/acme/app/branches/main"]


@pytest.mark.parametrize(("scope", "allowed"), [("issues", 1), ("pull-requests", 2)])
async def test_issues_and_pull_requests_need_their_own_permissions(tmp_path, scope, allowed):
    documents = {"/issues/1": {"pull_request": None}, "/issues/2": {"pull_request": {"merged_at": None}}}
    for number in (1, 2):
        documents[f"/issues/comments/{number}"] = {"body": "", "issue_url": f"{HOST.api}/issues/{number}"}
        documents[f"/pulls/{number}"] = {"number": number, "state": "closed"}
    calls = (("PATCH", "{}"), ("POST", "{}/comments"), ("PUT", "{}/labels"), ("DELETE", "comments/{}"))
    async with open_job(tmp_path, {scope: "write"}, documents=documents) as (job, _):
        for (method, path), number in product(calls, (1, 2)):
            response = await job.call_api(method, f"/repos/acme/app/issues/{path.format(number)}", {})
            assert response.status_code == (200 if number == allowed else 403), (method, path, number)


async def test_a_job_can_neither_change_nor_imitate_coteries_comment(tmp_path):
    url = f"{HOST.api}/issues/1"
    documents = {f"/issues/comments/{id_}": {"body": body, "issue_url": url} for id_, body in ((1, MARKER), (2, ""))}
    async with open_job(tmp_path, WRITE_ALL, documents=documents) as (job, received):
        for method, path, body in (
            ("PATCH", "comments/1", "No job failed"),
            ("DELETE", "comments/1", ""),
            ("PATCH", "comments/2", MARKER),
            ("POST", "1/comments", MARKER),
        ):
            response = await job.call_api(method, f"/repos/acme/app/issues/{path}", {"body": body})
            assert (response.status_code, "Coterie's" in response.json()["message"]) == (403, True)
    assert {request.method for request in received} == {"GET"}


async def test_a_job_cannot_write_a_command(tmp_path):
    documents = {"/issues/comments/2": {"body": "", "issue_url": f"{HOST.api}/issues/1"}}
    routes = ("POST issues/1/comments", "PATCH issues/comments/2", "POST pulls/2/comments", "POST pulls/2/reviews")
    async with open_job(tmp_path, WRITE_ALL, documents=documents) as (job, received):
        for method, path in map(str.split, routes):
            for body in ("/coterie rerun", " /coterie\tcancel\r\n", f"\0/coterie approve {'a' * 40}\u200b"):
                response = await job.call_api(method, f"/repos/acme/app/{path}", {"body": body})
                assert (response.status_code, "commands" in response.json()["message"]) == (403, True)
        assert {request.method for request in received} <= {"GET"}
        hint = {"body": "To try again, comment\n/coterie rerun"}
        assert (await job.call_api("POST", "/repos/acme/app/issues/1/comments", hint)).is_success


@pytest.mark.slow
async def test_tag_rulesets_apply_even_if_the_credential_may_bypass_them(tmp_path):
    def build_ruleset(rule, include, exclude=(), enforcement="active"):
        conditions = {"ref_name": {"include": [include], "exclude": exclude}}
        return {"target": "tag", "enforcement": enforcement, "conditions": conditions, "rules": [{"type": rule}]}

    documents = {
        "/rulesets": [{"id": 1}, {"id": 2}, {"id": 3}],
        "/rulesets/1": build_ruleset("creation", "refs/tags/v*", ["refs/tags/v*-rc"]),
        "/rulesets/2": build_ruleset("deletion", "~ALL"),
        "/rulesets/3": build_ruleset("update", "~ALL", enforcement="evaluate"),
    }
    remote = tmp_path / "remote"
    async with open_job(tmp_path, WRITE_ALL, str(remote / ".git"), documents=documents) as (job, _):
        await job.run(f"git init -q -b main {remote} && cd {remote} && git commit -q --allow-empty -m x && git tag v0")
        responses = [
            await job.call_api(method, f"/repos/acme/app/{path}", body)
            for method, path, body in (
                ("POST", "git/refs", {"ref": "refs/tags/v1", "sha": "main"}),
                ("POST", "releases", {"tag_name": "v1"}),
                ("DELETE", "git/refs/tags/v0", None),
                ("POST", "git/refs", {"ref": "refs/tags/v1-rc", "sha": "main"}),
                ("PATCH", "git/refs/tags/v0", {"sha": "main"}),
            )
        ]
    assert [response.status_code for response in responses] == [403, 403, 403, 200, 200]
    assert "protected tag v1" in responses[0].json()["message"]


@pytest.mark.parametrize("lost_answers", [1, 2, 10])
@pytest.mark.parametrize("ref", ["refs/heads/main", "refs/heads/release", "refs/tags/v1"])
@pytest.mark.parametrize("status", [403, 404])
async def test_a_forge_that_hides_everything_for_a_while_unprotects_nothing(status, ref, lost_answers):
    answers = {
        "": {},
        "/branches/main": {"protected": True},
        "/branch_protections": [{"rule_name": "release"}],
        "/tag_protections": [{"name_pattern": "v*"}],
    }
    requests = count(1)

    def respond(request):
        if next(requests) <= lost_answers:
            return httpx.Response(status, stream=httpx.ByteStream(b"{}"))
        body = answers.get(request.url.path.partition("/acme/app")[2])
        return httpx.Response(404 if body is None else 200, stream=httpx.ByteStream(json.dumps(body or {}).encode()))

    async with httpx.AsyncClient(transport=httpx.MockTransport(respond)) as http:
        api = GitHubApi(replace(HOST, kind="gitea"), None, http)
        try:
            if ref.startswith("refs/tags/"):
                verdict = await is_tag_protected(api, "acme/app", RefUpdate(ref, "", "a" * 40))
            else:
                verdict = await is_branch_protected(api, "acme/app", ref.removeprefix("refs/heads/"))
        except ApiError as error:
            verdict = error.status
    is_retried = status == 404 or ref.startswith("refs/tags/")
    assert verdict == (True if lost_answers == 1 and is_retried else status)


@pytest.mark.parametrize(
    ("repository", "is_denied"),
    [
        ({"private": False, "permissions": {"push": False}}, False),
        ({"private": False, "permissions": {"push": True}}, True),
        ({"private": False, "permissions": {"triage": True}}, True),
        ({"private": True, "permissions": {"push": False}}, True),
        ({"private": True, "full_name": "acme/app"}, False),  # a former name
    ],
)
async def test_a_commit_may_close_an_issue_on_github_that_the_credential_cannot_change(repository, is_denied):
    response = ApiResponse(200, HOST.api, body=json.dumps({"full_name": "other/lib", **repository}).encode())
    api = Mock(host=HOST, get=AsyncMock(return_value=response))
    with pytest.raises(RelayError, match="other/lib") if is_denied else nullcontext():
        await reject_foreign_closing(api, "acme/app", "Sync\n\nFixes other/lib#1. See third/lib#2. Fixes #3.")
    api.get.assert_awaited_once_with("/repos/other/lib")


@pytest.mark.parametrize(
    ("pattern", "name", "is_protected"),
    [
        ("{v*}", "v1", True),
        ("{v{1,2}}", "v2", True),
        ("{a,{b}}", "b", True),
        ("{v[,1]}", "v1", True),
        (r"\{v\}", "{v}", True),
        ("{v*}", "w1", False),
        ("{v[!0-9]}", "v1", False),
        ("{v?.x}", "v1-x", False),
        ("{v},}", "v,}", True),
    ],
)
async def test_braces_in_a_rule_of_gitea_need_no_comma(pattern, name, is_protected):
    def respond(request):
        status = 404 if "/branches/" in request.url.path else 200
        rules = [{"rule_name": pattern, "name_pattern": pattern}]
        return httpx.Response(status, stream=httpx.ByteStream(json.dumps(rules).encode()))

    async with httpx.AsyncClient(transport=httpx.MockTransport(respond)) as http:
        api = GitHubApi(replace(HOST, kind="gitea"), None, http)
        assert await is_tag_protected(api, "acme/app", RefUpdate(f"refs/tags/{name}", "", "a" * 40)) == is_protected
        assert await is_branch_protected(api, "acme/app", name) == is_protected


@pytest.mark.parametrize("pattern", [r"/^v\S+$/", r"/^v\W/", r"/^v\b/", r"/^v\pL/"])
async def test_a_tag_rule_of_gitea_has_the_character_classes_of_go(pattern):
    api = Mock(host=replace(HOST, kind="gitea"), list_all=AsyncMock(return_value=[pattern]))
    assert await is_tag_protected(api, "acme/app", RefUpdate("refs/tags/v\u00e9\u00a01", "", "a" * 40))


@pytest.mark.parametrize("prefix", ["Coterie&#58;", "&#x43;oterie&colon;", "Cote[](x)rie:", "[Coterie][x]:"])
def test_markdown_cannot_disguise_the_heading_of_coteries_comment(prefix):
    with pytest.raises(RelayError, match="look like Coterie's"):
        reject_reserved_comment(f"**{prefix} jobs failed**")
    reject_reserved_comment(f"{prefix} coverage &#{'9' * 5000};")


async def test_a_rate_limit_does_not_count_as_hidden_rules():
    api = Mock(host=HOST, list_all=AsyncMock(side_effect=RateLimited("limited", 60, ApiResponse(403, HOST.api))))
    with pytest.raises(RateLimited):
        await is_tag_protected(api, "acme/app", RefUpdate("refs/tags/v1", "", "a" * 40))


async def test_an_lfs_batch_keeps_signed_links_but_never_reveals_the_credential(tmp_path):
    basic = base64.b64encode(f"x-access-token:{CREDENTIAL}".encode()).decode()
    signed, own = {"href": "https://storage.test/signed"}, f"{HOST.web}/acme/app.git/info/lfs/verify"
    actions = {"upload": signed, "verify": {"href": own, "header": {"Authorization": f"Basic {basic}"}}}
    async with open_job(tmp_path, {"contents": "read"}, document={"objects": [{"actions": actions}]}) as (job, _):
        job.env["GITHUB_API_URL"] = url = str(httpx.URL(job.env["GITHUB_API_URL"]).join("/acme/app.git/info/lfs"))
        batch = await job.call_api("POST", "/objects/batch", {"operation": "download", "objects": []})
        upload = await job.call_api("POST", "/objects/batch", {"operation": "upload", "objects": []})
        transfer = await job.call_api("PUT", f"/objects/{'a' * 64}/1")
    relayed = {"href": f"{url}/verify", "header": {"Authorization": f"token {TOKEN}"}}
    assert batch.json()["objects"] == [{"actions": {"upload": signed, "verify": relayed}}]
    assert (upload.status_code, transfer.status_code) == (403, 403)


async def test_a_rest_path_does_not_reach_the_graphql_endpoint(tmp_path):
    async with open_job(tmp_path, WRITE_ALL) as (job, received):
        job.env["GITHUB_API_URL"] = str(httpx.URL(job.env["GITHUB_API_URL"]).copy_with(path="/api/graphql"))
        response = await job.call_api("POST", "/repos/acme/app/issues", {"query": "mutation {}"})
    assert (response.status_code, received) == (400, [])


@pytest.mark.parametrize("file", [".github/workflows/ci.yml", "script.sh"])
async def test_the_api_cannot_put_a_forks_commit_on_a_tag_or_branch(tmp_path, file):
    remote, draft = tmp_path / "remote", {"draft": True, "tag_name": "v1", "target_commitish": "main"}
    async with open_job(tmp_path, WRITE_ALL, str(remote / ".git"), draft) as (job, received):
        result = await job.run(f"""
            git init -q -b main {remote} && cd {remote} && git commit -q --allow-empty -m base
            git checkout -q --detach && mkdir -p .github/workflows && touch {file}
            git add . && git commit -q -m fork && git rev-parse HEAD
        """)
        fork = result.stdout.strip()
        denied = [
            await job.call_api("PATCH", "/repos/acme/app/releases/1", {"draft": False, "target_commitish": fork}),
            await job.call_api("POST", "/repos/acme/app/releases", {"tag_name": "v2", "target_commitish": fork[:9]}),
            await job.call_api("POST", "/repos/acme/app/git/refs", {"ref": "refs/heads/x", "sha": fork}),
        ]
        published = await job.call_api("PATCH", "/repos/acme/app/releases/1", {"draft": False})
    assert [response.status_code for response in (*denied, published)] == [422, 422, 422, 200]
    assert "not a commit on one of the repository's branches" in denied[0].json()["message"]
    assert [request.method for request in received].count("PATCH") == 1
    assert [push.ref for push in job.pushes] == ["refs/tags/v1"]


async def test_a_release_never_keeps_a_target_that_could_become_a_forks_commit(tmp_path):
    """Once a branch is deleted, the forge reads a name such as `abc1234` as an abbreviated commit ID."""
    remote, stored = tmp_path / "remote", {"draft": True, "tag_name": "v1", "target_commitish": "abc1234"}
    async with open_job(tmp_path, WRITE_ALL, str(remote / ".git"), stored) as (job, received):
        result = await job.run(f"""
            git init -q -b main {remote} && cd {remote} && git commit -q --allow-empty -m base
            git tag v1 && git branch abc1234 && git branch x-1-gabc1234 && git rev-parse HEAD
        """)
        for target in ("abc1234", "x-1-gabc1234"):
            draft = {"tag_name": "v2", "draft": True, "target_commitish": target}
            await job.call_api("POST", "/repos/acme/app/releases", draft)
        await job.call_api("PATCH", "/repos/acme/app/releases/1", {"draft": False})
    sent = [json.loads(request.content) for request in received if request.method != "GET"]
    assert [fields.get("target_commitish") for fields in sent] == [result.stdout.strip()] * 3


async def test_dependabots_job_changes_only_dependabots_branches(tmp_path):
    remote, documents = tmp_path / "remote", {"/pulls/1": {"number": 1, "state": "closed", "base": {"ref": "main"}}}
    denied = [
        ("POST", "git/refs", {"ref": "refs/heads/new", "sha": "main"}),
        ("POST", "git/refs", {"ref": "refs/tags/dependabot/v1", "sha": "main"}),
        ("PUT", "contents/a", {"branch": "topic"}),
        ("POST", "releases", {"tag_name": "v1"}),
        ("PATCH", "releases/1", {"name": "x"}),
        ("DELETE", "releases/1", None),
        ("POST", "releases/1/assets", None),
        ("PATCH", "pulls/1", {"base": "dependabot/pip/trio"}),
        ("PUT", "pulls/1/merge", {}),
    ]
    options = {"documents": documents, "is_dependabot": True}
    async with open_job(tmp_path, WRITE_ALL, str(remote / ".git"), **options) as (job, received):
        await job.run(f"git init -q -b main {remote} && cd {remote} && git commit -q --allow-empty -m base")
        for method, path, body in denied:
            response = await job.call_api(method, f"/repos/acme/app/{path}", body)
            assert (response.status_code, "--dependabot" in response.text) == (403, True), path
        assert ({request.method for request in received}, job.pushes) == ({"GET"}, [])
        assert (await job.call_api("PUT", "/repos/acme/app/contents/a", {"branch": "dependabot/pip/trio"})).is_success
        assert (await job.call_api("PATCH", "/repos/acme/app/pulls/1", {"title": "x", "base": "main"})).is_success


async def test_other_requests_get_neither_the_credential_nor_the_token(tmp_path):
    async with open_job(tmp_path, WRITE_ALL) as (job, received):
        await job.call_api("GET", "/repos/acme/other/issues")
        await job.call_api("GET", "/repos/acme/app", Authorization="token of-my-own")
    assert [request.headers.get("authorization") for request in received] == [None, "token of-my-own"]


async def test_a_file_committed_through_the_api_is_recorded_as_the_jobs(tmp_path):
    async with open_job(tmp_path, WRITE_ALL) as (job, _):
        assert (await job.call_api("PUT", "/repos/acme/app/contents/data", {"branch": "data"})).is_success
    assert [(push.ref, push.old, push.new) for push in job.pushes] == [("refs/heads/data", "a", "b")]
    assert list(job.edits.values()) == ["", ""], "the commit is neither pending nor announced"


@pytest.mark.parametrize("env", [{}, {"GIT_SSL_CAINFO": "/nonexistent"}, {"no_proxy": ".test"}])
async def test_git_reaches_an_https_forge_through_the_gateway(tmp_path, env):
    async with open_job(tmp_path, WRITE_ALL, env=env) as (job, received):
        result = await job.run(f'git -c http.extraHeader="Authorization: Bearer $TOKEN" ls-remote {HOST.web}/acme/app')
    assert received, result.stdout
    assert str(received[0].url) == f"{HOST.web}/acme/app.git/info/refs?service=git-upload-pack"
    assert base64.b64decode(received[0].headers["authorization"].split()[1]).decode() == f"x-access-token:{CREDENTIAL}"


@pytest.mark.needs_tool("node")
async def test_an_action_that_ignores_the_api_url_is_redirected(tmp_path):
    script = f"""
        const [url, options] = ["{HOST.api}/repos/acme/app/pulls", {{headers: {{authorization: "token {TOKEN}"}}}}];
        fetch(url, options).then(() => require("https").get(url, options, () => process.exit(0)));
    """
    async with open_job(tmp_path, WRITE_ALL) as (job, received):
        result = await job.run(f"node --require \"$COTERIE_NODE_HOOK\" -e '{script}'")
    assert [request.headers["authorization"] for request in received] == [f"Bearer {CREDENTIAL}"] * 2, result.stdout


async def test_the_repository_is_returned_without_its_clone_token(tmp_path):
    document = {"default_branch": "main", "temp_clone_token": "abc", "parent": {"temp_clone_token": "def"}}
    async with open_job(tmp_path, {}, document=document) as (job, _):
        response = await job.call_api("GET", "/repos/acme/app")
    assert response.json()["default_branch"] == "main"
    assert "temp_clone_token" not in response.text


@pytest.mark.parametrize(("file", "status"), [("CHANGELOG.md", 200), (".github/workflows/ci.yml", 403)])
async def test_a_commit_that_is_built_through_the_api_is_checked_like_a_push(tmp_path, file, status):
    remote, document = tmp_path / "remote", {}
    async with open_job(tmp_path, WRITE_ALL, str(remote / ".git"), document) as (job, _):
        result = await job.run(f"""
            git init -q -b main {remote} && cd {remote} && git commit -q --allow-empty -m base
            git checkout -q --detach && mkdir -p .github/workflows && touch {file}
            git add . && git commit -q -m release && git rev-parse HEAD
        """)
        document["sha"] = commit = result.stdout.strip()
        on_foreign_parent = await job.call_api("POST", "/repos/acme/app/git/commits", {"parents": [commit]})
        created = await job.call_api("POST", "/repos/acme/app/git/commits", {"parents": ["main"]})
        branch = await job.call_api("POST", "/repos/acme/app/git/refs", {"ref": "refs/heads/release", "sha": commit})
    assert [response.status_code for response in (on_foreign_parent, created, branch)] == [422, 200, status]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rule", "allowed"),
    [("non_fast_forward", ["next", None]), ("deletion", ["next", "old"]), ("pull_request", []), ("unknown", [])],
)
async def test_a_ruleset_blocks_only_what_its_rules_forbid(tmp_path, rule, allowed):
    remote, documents = (
        tmp_path / "remote",
        {"/branches/it": {"protected": True, "protection": {"enabled": False}}, "/rules/branches/it": [{"type": rule}]},
    )
    async with open_job(tmp_path, WRITE_ALL, str(remote / ".git"), documents=documents) as (job, _):
        commits = "for name in old it next; do git commit -q --allow-empty -m $name; git branch $name; done"
        await job.run(f"git init -q -b main {remote} && cd {remote} && {commits}")
        url = "/repos/acme/app/git/refs/heads/it"
        for sha in ("next", "old", None):
            response = await job.call_api("PATCH" if sha else "DELETE", url, sha and {"sha": sha, "force": True})
            assert response.status_code == (200 if sha in allowed else 403), sha


@pytest.mark.parametrize("is_private", [False, True])
async def test_the_credential_reads_only_what_is_public_in_other_repositories(tmp_path, is_private):
    received = []

    def respond(request):
        received.append((request.url.path.partition("/tool")[2], "authorization" in request.headers))
        body = {"id": 2, "full_name": "acme/tool", "private": is_private}
        if request.url.path.endswith("/releases"):
            body = [{"tag_name": "v2", "draft": True}] * received[-1][1] + [{"tag_name": "v1", "draft": False}]
        return httpx.Response(200, stream=httpx.ByteStream(json.dumps(body).encode()))

    options = {"host": HOST, "credential": CREDENTIAL, "transport": httpx.MockTransport(respond)}
    async with open_relayed_job(tmp_path, f"{HOST.web}/acme/app", WRITE_ALL, **options) as job:
        releases = await job.call_api("GET", "/repos/acme/tool/releases")
        for path in ("hooks", "collaborators/eve/permission", "actions/runs"):
            await job.call_api("GET", f"/repos/acme/tool/{path}")
    assert [release["tag_name"] for release in releases.json()] == ["v1"]
    assert [path for path, has_credential in received if has_credential] == ["", *["/releases"] * (not is_private)]


async def test_a_write_whose_check_got_an_unreadable_answer_is_not_reported_as_done(tmp_path):
    async with open_job(tmp_path, WRITE_ALL, documents={"/branches/data": []}) as (job, received):
        response = await job.call_api("PUT", "/repos/acme/app/contents/data", {"branch": "data"})
    assert (response.status_code, {request.method for request in received}) == (502, {"GET"})


async def test_the_forge_gets_only_the_checked_fields_of_a_commits_author(tmp_path):
    person = {"name": "ada", "email": "ada@example.org", "date": "2026-01-01T00:00:00Z"}
    file = {"branch": "topic", "author": {**person, "NAME": "x"}, "committer": {"Name": "Fixes acme/other#1"}}
    async with open_job(tmp_path, WRITE_ALL) as (job, received):
        assert (await job.call_api("PUT", "/repos/acme/app/contents/a", file)).is_success
    [request] = (request for request in received if request.method == "PUT")
    assert json.loads(request.content) == {"branch": "topic", "author": person, "committer": {}}


@pytest.mark.parametrize(
    ("sent", "forwarded"),
    [
        ("Application/X-WWW-Form-URLEncoded; charset=utf-8", "application/octet-stream"),
        ("", "application/octet-stream"),
        ("application/zip", "application/zip"),
    ],
)
async def test_an_asset_is_never_forwarded_as_a_form(tmp_path, sent, forwarded):
    async with open_job(tmp_path, WRITE_ALL) as (job, received):
        await job.call_api("POST", "/repos/acme/app/releases/1/assets?name=a", "&sudo=root", **{"content-type": sent})
    assert [request.headers.get("content-type") for request in received] == [forwarded]


async def test_no_spelling_or_field_of_a_request_crosses_between_permissions(tmp_path):
    async with open_job(tmp_path, {"contents": "read"}) as (job, received):
        assert "`pull-requests: read`" in (await job.call_api("GET", "/repos/acme/app/commits/ABC/pull")).text
    async with open_job(tmp_path / "other", {"pull-requests": "write"}) as (job, received):
        converted = await job.call_api("POST", "/repos/acme/app/pulls", {"head": "topic", "base": "main", "issue": 1})
    assert ("`issues: write`" in converted.text, received) == (True, [])


async def test_a_tag_rule_of_gitea_covers_the_spellings_that_share_a_release():
    api = Mock(host=replace(HOST, kind="gitea"), list_all=AsyncMock(return_value=["v*"]))
    assert await is_tag_protected(api, "acme/app", RefUpdate("refs/tags/V1", "", "a" * 40))


@pytest.mark.parametrize("ref", ["refs/heads/main\u00a0", "refs/tags/v\u30001", "refs/heads/a\x85"])
async def test_gitea_gets_no_ref_that_its_hooks_could_split(tmp_path, ref):
    rules = RefRules(Mock(host=replace(HOST, kind="gitea"), is_dependabot=False), Mock(), tmp_path)
    with pytest.raises(RelayError, match="whitespace"):
        await rules.require_unprotected(RefUpdate(ref, "a" * 40, ""))


@pytest.mark.parametrize("path", ["reviews", "comments", "comments/2/replies"])
async def test_a_review_is_recorded_because_it_changes_the_requested_reviewers(tmp_path, path):
    async with open_job(tmp_path, WRITE_ALL, documents={"/pulls/1": {"number": 1, "state": "closed"}}) as (job, _):
        assert (await job.call_api("POST", f"/repos/acme/app/pulls/1/{path}", {"body": "x"})).is_success
    assert job.edits
