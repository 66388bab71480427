"""Which GraphQL requests reach GitHub with the relay's credential, and whether the real `gh` works within them."""

import json
from contextlib import asynccontextmanager
from dataclasses import replace

import httpx
import pytest

from coterie.features.monitoring.notifications.pull_request_comments import MARKER
from coterie.features.relay.api.graphql_fields import remove_marked
from coterie.forge.hosts import parse_host
from coterie_protocols.workflow.authority.token_permissions import READ_ALL, WRITE_ALL
from support.fake_forge import graph
from support.relay_harness import TOKEN, open_relayed_job

HOST = parse_host("github.com", {})
GITEA = replace(parse_host("forge.test", {}), kind="gitea", graphql="")
CREDENTIAL = "credential-of-the-daemon"
OWN = 'repository(owner: "acme", name: "app")'
ASSET_URL = "https://objects.githubusercontent.com/signed?key=a%2Fb"
RELEASE = {
    "id": 1,
    "tag_name": "v1",
    "url": f"{HOST.api}/repos/acme/app/releases/1",
    "upload_url": "https://uploads.github.com/repos/acme/app/releases/1/assets{?name,label}",
    "assets": [{"name": "old", "url": f"{HOST.api}/repos/acme/app/releases/assets/1"}],
}
DOCUMENTS = {
    "/issues/1": {},
    "/issues/2": {"pull_request": {"merged_at": None}},
    "/issues/comments/3": {"body": "", "issue_url": f"{HOST.api}/repos/acme/app/issues/2"},
    "/pulls/2": {"number": 2, "state": "closed"},
    "/branches/topic": {"commit": {"sha": "a" * 40}},
    "/releases": [RELEASE],
    "/releases/tags/v1": RELEASE,
    "/releases/1/assets": {},
}


@asynccontextmanager
async def open_job(tmp_path, permissions, host=HOST):
    """Yield a job, and the job's GraphQL documents and other requests that the forge receives."""
    received = []

    def respond(request):
        path, status, headers = request.url.path.removeprefix("/repos/acme/app"), 200, {}
        if str(request.url) == ASSET_URL:
            assert "authorization" not in request.headers
            return httpx.Response(200, stream=httpx.ByteStream(b"content"))
        assert request.headers["authorization"] == f"Bearer {CREDENTIAL}", request.url
        if path == "/graphql":
            fields = json.loads(request.content)
            body = graph.answer(fields["query"], fields["variables"])
            received.extend([] if "fullDatabaseId repository" in fields["query"] else [fields["query"]])
        elif path == "/releases/assets/1":
            body, status, headers = {}, 302, {"location": ASSET_URL}
        else:
            received.append(f"{request.method} {path}")
            body, status = DOCUMENTS.get(path, {}), 200 if path in DOCUMENTS else 404
        headers["content-type"] = "application/json"
        return httpx.Response(status, headers=headers, stream=httpx.ByteStream(json.dumps(body).encode()))

    options = {"host": host, "credential": CREDENTIAL, "transport": httpx.MockTransport(respond)}
    async with open_relayed_job(tmp_path, f"{host.web}/acme/app", permissions, **options) as job:
        yield job, received


async def find_denial(job, query, **variables) -> str:
    response = (await job.call_api("POST", "/graphql", {"query": query, "variables": variables})).json()
    return response.get("message") or "".join(error["message"] for error in response.get("errors", ()))


async def test_graphql_cannot_leave_the_repository(tmp_path):
    denied = [
        '{ repository(owner: "acme", name: "other") { id } }',
        f'{{ {OWN} {{ id }} other: repository(owner: "acme", name: "other") {{ id }} }}',
        '{ repository(owner: "acme", name: "other", name: "app") { id } }',
        'query($name: String = "other") { repository(owner: "acme", name: $name) { id } }',
        '{ ... on Query { repository(owner: "acme", name: "other") { id } } }',
        '{ viewer { repository(name: "other") { description } } }',
        "{ viewer { email } }",
        f"{{ {OWN} {{ coterieRepository: name }} }}",
        '{ organization(login: "acme") { id } }',
        '{ node(id: "otherI") { id } }',
        '{ nodes(ids: ["otherI"]) { id } }',
        *(
            f"{{ {OWN} {{ id: {name} }} }}"
            for name in ("tempCloneToken", "mirrorUrl", "viewerPossibleCommitEmails", "viewerAddedLater")
        ),
        f"{{ {OWN} {{ pullRequest(number: 2) {{ viewerMergeBodyText }} }} }}",
        f"{{ {OWN} {{ deployKeys(first: 1) {{ totalCount }} }} }}",
        f"{{ {OWN} {{ owner {{ ... on User {{ repositories(first: 1) {{ totalCount }} }} }} }} }}",
        f"{{ {OWN} {{ ...f owner {{ ...f }} }} }} fragment f on Repository {{ issues {{ totalCount }} }}",
        f"{{ {OWN} {{ ...f }} }} fragment f on Repository {{ ...f }}",
        f"query a {{ {OWN} {{ id }} }} query b {{ viewer {{ email }} }}",
        f"{{ {OWN} {{ {'nodes {' * 1500} id {'}' * 1500} }} }}",
        *(
            f"{{ search(type: ISSUE, query: {json.dumps(query)}) {{ issueCount }} }}"
            for query in (
                *("bug", "repo:acme/app repo:acme/other", "repo:acme/app OR bug", "repo:acme/app @acme"),
                *('" repo:acme/app "', "-( repo:acme/app )", "-repo:acme/app"),
            )
        ),
        'mutation { addComment(input: {subjectId: "otherI", body: "x"}) { clientMutationId } }',
        'mutation { addComment(input: {subjectId: "R", body: "x"}) { clientMutationId } }',
        f'mutation {{ addComment(input: {{subjectId: "PR", body: "{MARKER}"}}) {{ clientMutationId }} }}',
        'mutation { createIssue(input: {repositoryId: "R", parentIssueId: "otherI"}) { clientMutationId } }',
        'mutation { closeIssue(input: {issueId: "I"}) { issue { author { email } } } }',
        'mutation { a: closeIssue(input: {issueId: "I"}) { id } b: closeIssue(input: {issueId: "otherI"}) { id } }',
        'mutation { mergePullRequest(input: {pullRequestId: "PR"}) { clientMutationId } }',
        'mutation { addPullRequestReview(input: {pullRequestId: "PR", event: APPROVE}) { clientMutationId } }',
    ]
    async with open_job(tmp_path, WRITE_ALL) as (job, received):
        for query in denied:
            assert await find_denial(job, query), query
    assert received == []


async def test_the_author_of_a_commit_is_readable_but_not_the_account(tmp_path):
    def build_query(fields):
        history = f"history(first: 1) {{ nodes {{ author {{ {fields} }} }} }}"
        return f'{{ {OWN} {{ ref(qualifiedName: "main") {{ target {{ ... on Commit {{ {history} }} }} }} }} }}'

    async with open_job(tmp_path, {"contents": "read"}) as (job, _):
        assert not await find_denial(job, build_query("name email user { login }"))
        assert "`email`" in await find_denial(job, build_query("user { email }"))


@pytest.mark.needs_tool("node")
async def test_the_upload_url_is_the_forges_only_for_a_client_that_is_redirected(tmp_path):
    script = f"""
        const url = process.env.GITHUB_API_URL + "/repos/acme/app/releases/tags/v1";
        const options = {{headers: {{authorization: "token {TOKEN}", "user-agent": "octokit.js"}}}};
        const show = (release) => console.log(release.upload_url);
        fetch(url, options).then((response) => response.json()).then(show);
        require("http").get(url, options, (response) => require("stream/consumers").json(response).then(show));
    """
    async with open_job(tmp_path, WRITE_ALL) as (job, received):
        in_action = await job.run(f"node --require \"$COTERIE_NODE_HOOK\" -e '{script}'")
        [url] = set((await job.run(f"node -e '{script}'")).stdout.split())
        assert url.startswith("http://127.0.0.1:")
        assert (await job.call_url("POST", url.removesuffix("{?name,label}"), {})).status_code == 200
        assert received[-1] == "POST /releases/1/assets"
        by_gh = await job.call_api("GET", "/repos/acme/app/releases/tags/v1", Host="api.github.com")
    assert [*in_action.stdout.split(), by_gh.json()["upload_url"]] == [RELEASE["upload_url"]] * 3


async def test_a_mutation_names_its_branches_as_they_were_checked(tmp_path):
    query = "mutation($input: CreatePullRequestInput!) { createPullRequest(input: $input) { clientMutationId } }"
    plain = {"repositoryId": "R", "headRefName": "topic", "baseRefName": "main"}
    async with open_job(tmp_path, WRITE_ALL) as (job, _):
        assert not await find_denial(job, query, input=plain)
        for name in ({"headRefName": "acme:topic"}, {"baseRefName": "refs/heads/main"}, {"baseRefName": "main "}):
            assert "plain name" in await find_denial(job, query, input=plain | name)


async def test_a_job_cannot_write_a_command_through_graphql(tmp_path):
    add = 'mutation($b: String = """\n /coterie cancel""") '
    add += '{ addComment(input: {subjectId: "PR", body: $b}) { __typename } }'
    update = "mutation($input: UpdateIssueCommentInput!) { updateIssueComment(input: $input) { __typename } }"
    async with open_job(tmp_path, WRITE_ALL) as (job, received):
        assert "commands" in await find_denial(job, add)
        assert "commands" in await find_denial(job, add, b="/coterie rerun")
        assert "commands" in await find_denial(job, update, input={"id": "IC", "body": "/coterie rerun"})
    assert received == []


async def test_the_role_of_the_credentials_owner_is_omitted(tmp_path):
    async with open_job(tmp_path, {}) as (job, received):
        assert not await find_denial(job, f"{{ {OWN} {{ role: viewerPermission viewerCanAdminister name }} }}")
    assert " ".join(received[0].split()) == f"{{ {OWN} {{ name }} }}"


async def test_an_omitted_field_leaves_the_rest_of_the_query_intact(tmp_path):
    async with open_job(tmp_path, {}) as (job, received):
        assert not await find_denial(job, f"{{ {OWN} {{ ... on Repository {{ parent {{ id }} }} name }} }}")
    assert " ".join(received[0].split()) == f"{{ {OWN} {{ ... on Repository {{ __typename }} name }} }}"


async def test_graphql_needs_the_same_permissions_as_rest(tmp_path):
    comment = "mutation($input: AddCommentInput!) { addComment(input: $input) { clientMutationId } }"
    async with open_job(tmp_path, {"issues": "write"}) as (job, _):
        assert not await find_denial(job, f"{{ {OWN} {{ issues {{ nodes {{ title author {{ login }} }} }} }} }}")
        assert not await find_denial(job, comment, input={"subjectId": "I", "body": "x"})
        assert "`pull-requests: write`" in await find_denial(job, comment, input={"subjectId": "PR", "body": "x"})
        assert "`pull-requests: read`" in await find_denial(job, '{ node(id: "PR") { id } }')
        assert "`contents: read`" in await find_denial(job, f'{{ {OWN} {{ object(expression: "HEAD") {{ id }} }} }}')


@pytest.mark.nightly
@pytest.mark.needs_tool("gh")
@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("repo view acme/app --json name,defaultBranchRef", "defaultBranchRef"),
        ("issue create --title T --body B --label bot --assignee acme", "createIssue"),
        ("pr diff 2 --name-only", "GET /pulls/2"),
        ("issue list", "issues("),
        ("issue list --label bot --search 'some words'", "search("),
        ("issue view 1", "issueOrPullRequest"),
        ("issue comment 1 --body B", "addComment"),
        ("issue edit 1 --title T --add-label bot", "addLabelsToLabelable"),
        ("issue close 1 --comment B", "closeIssue"),
        ("pr create --head topic --base main --title T --body B --label bot", "createPullRequest"),
        ("pr list --head topic", "pullRequests("),
        ("pr view 2", "pullRequest("),
        ("pr view 2 --json files,commits,labels,reviews,statusCheckRollup,mergeable", "files("),
        ("pr comment 2 --body B", "addComment"),
        ("pr comment 2 --edit-last --body B", "updateIssueComment"),
        ("pr edit 2 --title T --add-label bot", "updatePullRequest"),
        ("pr review 2 --comment --body B", "addPullRequestReview"),
        ("pr ready 2 --undo", "convertPullRequestToDraft"),
        ("pr status --repo acme/app", "PullRequestStatus"),
        ("pr close 2", "closePullRequest"),
        ("label list", "labels("),
        ("release list", "releases("),
        ("release upload v1 /etc/passwd", "POST /releases/1/assets"),
        ("release download v1 && grep content old", "GET /releases/tags/v1"),
        ("api 'repos/{owner}/{repo}/issues/1'", "GET /issues/1"),
    ],
)
async def test_gh_works(tmp_path, command, expected):
    async with open_job(tmp_path, WRITE_ALL) as (job, received):
        result = await job.run_gh(command)
    assert result.returncode == 0, result.stdout
    assert any(expected in request for request in received), received


@pytest.mark.needs_tool("gh")
@pytest.mark.parametrize(
    ("host", "command", "expected"),
    [
        (HOST, "issue comment 1 --body B", "`issues: write`"),
        (HOST, "api graphql -f query='{organization(login: \"acme\") {id}}'", "configure a GitHub App"),
        (HOST, "pr merge 2 --auto --merge", "`coterie secret set NAME --dependabot`"),
        (GITEA, "issue list", "give gh a token of your own"),
    ],
)
async def test_gh_shows_why_a_request_is_denied(tmp_path, host, command, expected):
    async with open_job(tmp_path, READ_ALL, host) as (job, _):
        result = await job.run_gh(command)
        assert job.gh.build_variables({"GH_TOKEN": "my-own", "GITHUB_TOKEN": TOKEN}, is_container=False) == {}
    assert (result.returncode, expected in result.stdout) == (1, True), result.stdout


@pytest.mark.nightly
@pytest.mark.needs_tool("gh")
@pytest.mark.parametrize(
    ("scope", "command"),
    [("issues", "issue list --search a"), ("pull-requests", "pr list --search a"), ("pull-requests", "pr status")],
)
async def test_gh_searches_with_the_permission_for_one_kind_of_item(tmp_path, scope, command):
    async with open_job(tmp_path, {scope: "read", "contents": "read"}) as (job, received):
        result = await job.run_gh(f"{command} --repo acme/app")
    assert result.returncode == 0, result.stdout
    assert any("search(" in request for request in received)


async def test_a_commit_shows_only_the_pull_requests_of_its_own_repository(tmp_path):
    pulls = "associatedPullRequests(first: 5) { nodes { title } }"
    async with open_job(tmp_path, READ_ALL) as (job, received):
        assert not await find_denial(job, f'{{ {OWN} {{ object(oid: "a") {{ ... on Commit {{ {pulls} }} }} }} }}')
    assert "coterieRepository: repository" in received[0]
    owners = ({"nameWithOwner": "acme/app"}, {"nameWithOwner": "acme/private-fork"}, None)
    nodes = [{"title": index, "coterieRepository": owner} for index, owner in enumerate(owners)]
    assert remove_marked({"nodes": nodes}, "acme/app") == {"nodes": [{"title": 0}]}
