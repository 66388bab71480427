"""What a job learns from the forge's answers, which show everything that the credential's owner may see."""

import json
from contextlib import asynccontextmanager
from dataclasses import replace

import httpx
import pytest

from coterie.features.monitoring.notifications.pull_request_comments import MARKER, format_comment
from coterie.forge.hosts import parse_host
from coterie_protocols.workflow.authority.token_permissions import READ_ALL, WRITE_ALL
from support.relay_harness import open_relayed_job

HOST = parse_host("github.com", {})
PREFIX = "/repos/acme/app"
OWN_ISSUE = {"title": "own", "repository": {"full_name": "acme/app"}}
OTHER_ISSUE = {"title": "SECRET", "repository_url": f"{HOST.api}/repos/acme/app-two"}
HIDDEN = {"full_name": "hidden/app", "private": False, "owner": {"visibility": "private"}, "description": "SECRET"}
DRAFT = {"id": 2, "draft": True, "body": "SECRET", "assets": [{"id": 7}]}
PENDING = {"state": "PENDING", "body": "SECRET"}
ANSWERS = {
    "": {"name": "own", "parent": {"full_name": "SECRET/app", "private": True}},
    "/issues/1/timeline": [
        {"type": "comment", "body": "own", "user": {"login": "ada", "email": "SECRET"}},
        {"type": "issue_ref", "ref_issue": OTHER_ISSUE},
        {"type": "commit_ref", "body": '<a href="/acme/vault/commit/abc">SECRET /acme/app/commit/abc"</a>'},
        {"event": "cross-referenced", "source": {"issue": OTHER_ISSUE}},
        {"event": "closed", "commit_url": f"{HOST.api}/repos/acme/SECRET/commits/abc"},
        {"event": "added_in_a_later_version", "detail": "SECRET"},
    ],
    "/issues/2/timeline": [{"type": "issue_ref", "ref_issue": OWN_ISSUE}],
    "/issues/1/dependencies": [OWN_ISSUE, OTHER_ISSUE],
    "/issues/1/parent": OTHER_ISSUE,
    "/pulls/1": {"title": "own", "head": {"repo": HIDDEN}, "base": {"repo": {"temp_clone_token": "SECRET"}}},
    "/pulls/2": {
        "title": "own",
        "user": {"login": "ada", "restricted": "SECRET", "added_in_a_later_version": "SECRET"},
        "base": {
            "repo": {"full_name": "acme/app", "original_url": "https://SECRET@old.test", "repo_transfer": "SECRET"}
        },
        "requested_reviewers_teams": [
            {"units_map": "SECRET", "organization": {"id": 1, "username": "", "email": "SECRET"}}
        ],
    },
    "/commits/abc/pulls": [
        {"title": "own", "base": {"repo": {"full_name": "acme/app", "private": True}}},
        {"title": "SECRET", "base": {"repo": {"full_name": "parent/app", "private": True}}},
        {"title": "SECRET", "base": {"repo": None}},
    ],
    "/commits/def/pulls": [{"title": "own", "base": {"repo": {"full_name": "public/app", "private": False}}}],
    "/pulls/1/reviews": [{"state": "COMMENTED", "body": "own"}, PENDING],
    "/pulls/1/reviews/2": PENDING,
    "/pulls/1/reviews/2/comments": [{"body": "SECRET"}],
    "/releases": [{"id": 1, "draft": False, "body": "own", "assets": []}, DRAFT],
    "/releases/2": DRAFT,
    "/releases/tags/v2": DRAFT,
    "/releases/2/assets": [{"name": "SECRET"}],
    "/releases/assets/7": "SECRET",
}


@asynccontextmanager
async def open_job(tmp_path, permissions, answers=ANSWERS, location="", **options):
    received = []

    def respond(request):
        received.append(request)
        if location and request.url.host == "api.github.com":
            return httpx.Response(302, headers={"location": location}, stream=httpx.ByteStream(b""))
        body = answers.get(request.url.path.removeprefix(PREFIX), {})
        return httpx.Response(200, stream=httpx.ByteStream(json.dumps(body).encode()))

    options = {"host": HOST, "credential": "credential", "transport": httpx.MockTransport(respond)} | options
    async with open_relayed_job(tmp_path, f"{HOST.web}/acme/app", permissions, **options) as job:
        yield job, received


async def test_a_read_only_token_sees_neither_other_repositories_nor_drafts(tmp_path):
    async with open_job(tmp_path, READ_ALL) as (job, received):
        for path, answer in ANSWERS.items():
            response = await job.call_api("GET", f"{PREFIX}{path}?callback=f", Range="bytes=1-")
            assert "SECRET" not in response.text, path
            assert ('"own"' in response.text) if '"own"' in json.dumps(answer) else response.status_code == 404, path
    assert not any("range" in request.headers or "callback" in request.url.params for request in received)


@pytest.mark.parametrize("visibility", ["private", "public"])
@pytest.mark.parametrize(("scope", "hidden"), [("issues", "pull"), ("pull-requests", "issue")])
async def test_reading_private_issues_and_pull_requests_needs_their_own_permissions(
    tmp_path, scope, hidden, visibility
):
    items = [{**OWN_ISSUE, "number": 1, "title": "an issue"}, {**OWN_ISSUE, "number": 2, "title": "a pull"}]
    items[1]["pull_request"] = {"merged_at": None}
    comments = [
        {"body": item["title"], "issue_url": f"/issues/{item['number']}", "html_url": f"/{path}/{item['number']}#c"}
        for item, path in zip(items, ("issues", "pull"), strict=True)
    ]
    answers = {"/issues": items, "/issues/comments": comments}
    answers["/issues/events"] = [{"event": "closed", "issue": item} for item in items]
    for number, (item, comment) in enumerate(zip(items, comments, strict=True), 1):
        answers |= {f"/issues/{number}": item, f"/issues/{number}/comments": [comment]}
        answers |= {f"/issues/comments/{number}": comment, f"/issues/{number}/dependencies": items}
        answers[f"/issues/{number}/timeline"] = [{"type": "issue_ref", "ref_issue": other} for other in items]
    async with open_job(tmp_path, {scope: "read"}, answers, visibility=visibility) as (job, _):
        texts = [(await job.call_api("GET", f"{PREFIX}{path}")).text for path in answers]
    counts = {kind: sum(f' {kind}"' in text for text in texts) for kind in ("issue", "pull")}
    assert counts == ({"issue": 10, "pull": 10} if visibility == "public" else {"issue": 8, "pull": 8, hidden: 0})


@pytest.mark.parametrize(("scope", "own", "other"), [("issues", "issue", "pr"), ("pull-requests", "pr", "issue")])
async def test_a_search_counts_only_the_kind_of_item_that_a_job_may_read(tmp_path, scope, own, other):
    """The number of matches and the pages would reveal the text of the items that are removed from the answer."""
    denied = ("", f"is:{other}", f"-is:{own}", f'"is:{own}"', f"(is:{own})", f"is:{own} TYPE:{other}")
    async with open_job(tmp_path / "github", {scope: "read"}, visibility="private") as (job, received):
        for words in (*denied, f"is:{own} is:open"):
            query = f"{{ search(type: ISSUE, query: {json.dumps(f'repo:acme/app {words} x')}) {{ issueCount }} }}"
            await job.call_api("POST", "/graphql", {"query": query})
            assert bool(received) == (words not in denied), words
    types, gitea = {"issue": "issues", "pr": "pulls"}, replace(HOST, kind="gitea")
    async with open_job(tmp_path / "gitea", {scope: "read"}, visibility="private", host=gitea) as (job, received):
        for query in ("q=x", "type=all&q=x", f"type={types[other]}&type={types[own]}&q=x"):
            await job.call_api("GET", f"{PREFIX}/issues?{query}")
            assert received.pop().url.params.multi_items() == [("q", "x"), ("type", types[own])]
        assert (await job.call_api("GET", f"{PREFIX}/issues?type={types[other]}")).status_code == 403


async def test_graphql_hides_the_kind_of_item_that_a_job_may_not_read(tmp_path):
    query = """{ repository(owner: "acme", name: "app") { issueOrPullRequest(number: 1) { ... on Comment { body } } }
        search(type: ISSUE, query: "repo:acme/app type:pr") { edges { node { ... on Comment { body } } } } }"""
    answers = {"/graphql": {"issueOrPullRequest": {"body": "SECRET", "coterieIsHidden": "Issue"}}}
    async with open_job(tmp_path, {"pull-requests": "read"}, answers, visibility="private") as (job, received):
        response = await job.call_api("POST", "/graphql", {"query": query})
    assert response.json() == {"issueOrPullRequest": None}
    sent = " ".join(json.loads(received[0].content)["query"].split())
    assert sent.count("... on Issue { coterieIsHidden: __typename }") == 2


@pytest.mark.parametrize(("permissions", "can_push"), [(READ_ALL, False), (WRITE_ALL, True)])
async def test_a_repository_shows_the_permissions_of_the_job(tmp_path, permissions, can_push):
    answers = {"": {"full_name": "acme/app", "permissions": dict.fromkeys(("admin", "push", "pull"), True)}}
    async with open_job(tmp_path, permissions, answers) as (job, _):
        shown = (await job.call_api("GET", PREFIX)).json()["permissions"]
    assert shown == {"admin": False, "push": can_push, "pull": True}


async def test_edits_of_issues_and_pull_requests_need_plain_names(tmp_path):
    calls = [("PATCH", "pulls/2", "base"), ("PATCH", "issues/1", "ref"), ("POST", "issues", "ref")]
    answers = {"/pulls/2": {"number": 2, "state": "closed"}}
    async with open_job(tmp_path, WRITE_ALL, answers) as (job, _):
        for method, path, key in calls:
            for name, status in (("heads/x", 422), ("refs/pull/3/head", 422), ("pull/3/head", 422), ("fix/x", 200)):
                response = await job.call_api(method, f"{PREFIX}/{path}", {key: name})
                assert response.status_code == status, (method, path, name)


async def test_a_token_that_may_write_releases_sees_drafts_and_files_stay_unchanged(tmp_path):
    file = {"login": "x", "email": "y", "draft": True}
    async with open_job(tmp_path, WRITE_ALL, {**ANSWERS, "/raw/a.json": file}) as (job, _):
        assert (await job.call_api("GET", f"{PREFIX}/releases/2")).json() == DRAFT
        assert (await job.call_api("GET", f"{PREFIX}/raw/a.json")).json() == file


async def test_graphql_hides_draft_releases_from_a_read_only_token(tmp_path):
    query = """{ repository(owner: "acme", name: "app") { release(tagName: "v2") { name } releases { ...f } } }
        fragment f on ReleaseConnection { nodes { name } }"""
    draft, published = ({"name": name, "coterieIsDraft": name == "draft"} for name in ("draft", "v1"))
    answer = {"release": draft, "releases": {"nodes": [draft, published]}}
    async with open_job(tmp_path, READ_ALL, {"/graphql": answer}) as (job, received):
        response = await job.call_api("POST", "/graphql", {"query": query})
    assert response.json() == {"release": None, "releases": {"nodes": [{"name": "v1"}]}}
    assert received[0].content.count(b"coterieIsDraft: isDraft") == 2


async def test_graphql_hides_pending_reviews_from_a_read_only_token(tmp_path):
    query = '{ repository(owner: "acme", name: "app") { pullRequest(number: 1) { reviews { nodes { body } } } } }'
    answer = {"nodes": [{"body": state, "coterieState": state} for state in ("PENDING", "COMMENTED")]}
    async with open_job(tmp_path, READ_ALL, {"/graphql": answer}) as (job, received):
        response = await job.call_api("POST", "/graphql", {"query": query})
    assert response.json() == {"nodes": [{"body": "COMMENTED"}]}
    assert b"coterieState: state" in received[0].content


async def test_graphql_shows_neither_references_nor_descriptions_of_other_repositories(tmp_path):
    def build_query(fields):
        return {"query": f'{{ repository(owner: "acme", name: "app") {{ issueOrPullRequest {{ {fields} }} }} }}'}

    nodes = [{"url": name, "coterieRepository": {"nameWithOwner": name}} for name in ("acme/app", "acme/SECRET")]
    async with open_job(tmp_path, READ_ALL, {"/graphql": {"nodes": nodes}}) as (job, received):
        for name in ("closingIssuesReferences", "closedByPullRequestsReferences"):
            response = await job.call_api("POST", "/graphql", build_query(f"{name} {{ edges {{ node {{ url }} }} }}"))
            assert response.json() == {"nodes": [{"url": "acme/app"}]}
            assert b"coterieRepository: repository" in received[-1].content
        for fields, is_allowed in (
            ("headRepository { description }", False),
            ("closingIssuesReferences { nodes { title } }", False),
            ("issueType { issues { totalCount } }", False),
            ("issueType { id name description color }", True),
        ):
            response = await job.call_api("POST", "/graphql", build_query(fields))
            assert ("errors" not in response.json()) == is_allowed, fields


async def test_a_job_sees_the_custom_properties_of_its_repository(tmp_path):
    repository = {"full_name": "acme/app", "custom_properties": {"tier": "1"}}
    async with open_job(tmp_path, READ_ALL, {"": repository}) as (job, _):
        assert (await job.call_api("GET", PREFIX)).json() == repository


async def test_another_spelling_of_a_number_evades_no_check(tmp_path):
    padded = "0" * 20 + "2"
    calls = [("GET", "pulls/+1/reviews"), ("GET", f"releases/assets/{padded}")]
    calls += [("PATCH", f"{collection}/{padded}") for collection in ("releases", "pulls")]
    async with open_job(tmp_path, WRITE_ALL) as (job, received):
        for method, path in calls:
            assert (await job.call_api(method, f"{PREFIX}/{path}")).status_code == 403, path
    assert received == []


async def test_unlisted_routes_and_forks_never_get_the_credential(tmp_path):
    async with open_job(tmp_path, WRITE_ALL) as (job, received):
        for path in ("issues/1/times", "issues/1/subscriptions", "pulls/1/new", "git/hooks", "commits/hidden:fix"):
            assert (await job.call_api("GET", f"{PREFIX}/{path}")).status_code == 403, path
        for fields in ({"head": "hidden:fix"}, {"head": "acme/fork:fix"}, {"head": "fix", "head_repo": "fork"}):
            assert (await job.call_api("POST", f"{PREFIX}/pulls", fields)).status_code == 403, fields
        for path in ("main...hidden:fix", "acme:fork:fix..main", "Acme:main...acme:fix"):
            await job.call_api("GET", f"{PREFIX}/compare/{path}")
    assert ["authorization" in request.headers for request in received] == [False, False, True]
    assert received[-1].url.path == f"{PREFIX}/compare/main...fix"


async def test_removing_the_owner_from_a_comparison_leads_to_no_other_route(tmp_path):
    async with open_job(tmp_path, {"contents": "read"}) as (job, received):
        for path in ("acme:../hooks", "..acme:/..acme:/vault/readme", "acme/app:..", "acme:./a", "acme:/a"):
            assert (await job.call_api("GET", f"{PREFIX}/compare/{path}")).status_code == 400, path
    assert not received


async def test_a_job_cannot_imitate_coterie_for_a_reader(tmp_path):
    names = ("\u200bcoterie: x", "\uff43oterie\uff1a x", "c\u043eterie : x", "\u3164Coterie: x")
    unmarked = format_comment("abc", (), is_finished=True).replace(MARKER, "<!-- x -->")
    calls = [
        *(("POST", "statuses/abc", {"context": name}) for name in names),
        *((method, "check-runs/1", {"conclusion": "success"}) for method in ("PATCH", "POST")),
        ("POST", "issues/1/comments", {"body": unmarked}),
        ("POST", "pulls/1/reviews", {"body": MARKER, "event": "COMMENT"}),
        ("POST", "pulls/1/reviews", {"comments": [{"Body": unmarked}]}),
        ("POST", "pulls/1/comments", {"body": unmarked}),
    ]
    async with open_job(tmp_path, WRITE_ALL, {"/check-runs/1": {"name": "coterie: ci.yml / test"}}) as (job, _):
        for method, path, fields in calls:
            assert (await job.call_api(method, f"{PREFIX}/{path}", fields)).status_code == 403, fields
        assert (await job.call_api("POST", f"{PREFIX}/statuses/abc", {"context": "coterie-docs: x"})).is_success
        assert (await job.call_api("POST", f"{PREFIX}/pulls/1/comments", {"body": "coterie: ci.yml failed"})).is_success


@pytest.mark.parametrize(
    ("location", "status"),
    [
        ("https://objects.githubusercontent.com/a", 200),
        ("https://codeload.github.com/a", 200),
        ("https://intranet.test/a", 302),
        ("https://notgithub.com/a", 302),
        ("https://github.com@intranet.test/a", 302),
    ],
)
async def test_redirects_are_followed_only_to_the_forges_domains(tmp_path, location, status):
    async with open_job(tmp_path, READ_ALL, location=location) as (job, _):
        response = await job.call_api("GET", f"{PREFIX}/tarball", **{"User-Agent": "GitHub CLI"})
    assert response.status_code == status
