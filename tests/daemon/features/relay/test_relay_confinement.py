"""Every listed route, with hostile values in each parameter, sends the credential only to the job's repository."""

import hashlib
import json
import posixpath
import re
from contextlib import asynccontextmanager, nullcontext
from itertools import product
from types import SimpleNamespace
from unittest.mock import AsyncMock
from urllib.parse import unquote, urlencode, urlsplit

import httpx
import pytest

from coterie.actions.runner.service.http import HttpRequest
from coterie.features.relay.api.api_routes import ROUTES, find_route
from coterie.features.relay.api.graphql_fields import _COMMIT_FIELDS, _LINK_SCOPES, _REPOSITORY_FIELDS
from coterie.features.relay.api.graphql_relay import MUTATIONS
from coterie.features.relay.connection import RelayConnection
from coterie.features.relay.git.git_protocol import FLUSH, encode_line
from coterie.features.relay.grant import Grant
from coterie.features.relay.ref_rules import RefRules
from coterie.forge.credentials.tokens import Token
from coterie.forge.hosts import Host, parse_host
from coterie_protocols.scheduling.repositories import Repository
from coterie_protocols.workflow.authority.token_permissions import WRITE_ALL
from support.fake_forge import graph

GITEA = Host("forge.test", "gitea", "https://forge.test", "https://forge.test/api/v1")
GITHUB = parse_host("github.com", {})
COMMIT, SLOT = "a" * 40, "{}"
HOSTILE = (
    *("../../../../vault", "%2e%2e/%2e%2e/%2e%2e/vault", "..%2f..%2f..%2fvault", "..\\..\\..\\vault", " .. / .. / .. "),
    *("..acme:/..acme:/..acme:/vault", "acme:..", "acme/app:../hooks", "main...acme/vault:main", "main...eve:main"),
    *("1?sudo=eve", "1#/x", "https://forge.test/api/v1/user", "1\r\nSudo: eve", "\uff0e\uff0e/\uff0e\uff0e/vault"),
)
FIELDS = {
    "branch": "topic",
    "ref": "refs/heads/topic",
    "sha": COMMIT,
    "head": "topic",
    "base": "main",
    "tag_name": "v1",
    "target_commitish": "main",
    "head_repo": "",
    "assignees": ["ada"],
}
ANSWER = {
    "id": 1,
    "number": 1,
    "sha": COMMIT,
    "protected": False,
    "commit": {"sha": COMMIT},
    "issue_url": "/issues/1",
    "full_name": "acme/app",
    "state": "open",
    "base": {"ref": "main"},
    "head": {"sha": COMMIT},
}
HEADERS = {"authorization": "token job", "user-agent": "octokit", "sudo": "eve"}
LISTS = re.compile(r".*(?:_protections|/rulesets|/rules/branches/.*|/timeline|/pulls|/releases)")


def expand(nodes):
    """Return every path that a parsed pattern describes, with SLOT in place of each parameter."""
    choices = []
    for operator, argument in nodes:
        match operator.name:
            case "LITERAL":
                choices.append([chr(argument)])
            case "BRANCH":
                choices.append([path for branch in argument[1] for path in expand(branch)])
            case "MAX_REPEAT":
                choices.append(["", *expand(argument[2])] if argument[1] == 1 else [SLOT])
            case "IN":
                choices.append([chr(character) for _, character in argument])
            case name:
                assert name == "ASSERT_NOT", name
    return ["".join(parts) for parts in product(*choices)]


def generate_calls(route, values):
    """Yield the method, path and parameters of an ordinary call, and then of calls with one hostile value."""
    for template, method in product(expand(re._parser.parse(route.pattern)), route.methods.split()):
        if method == "HEAD":
            continue
        plain = ["heads/topic" if template.startswith("/git/refs/") else "1"] * template.count(SLOT)
        yield method, template.format(*plain), FIELDS
        for index, value in product(range(len(plain)), values):
            yield method, template.format(*plain[:index], value, *plain[index + 1 :]), FIELDS
        if route.kind in ("file", "ref", "pull", "release") and route.level == "write":
            for key, value in product(FIELDS, values):
                prefix = "refs/heads/" if key == "ref" else ""
                yield method, template.format(*plain), {**FIELDS, key: prefix + value}


async def stream_body(data):
    yield data


def build_request(method, path, fields):
    request = HttpRequest(
        method, f"/api/v3/repos/acme/app{path}", {}, HEADERS, stream_body(json.dumps(fields).encode())
    )
    return request.with_query(urlencode({"sudo": "eve", "head": HOSTILE[0], "state": "open&sudo=eve"}))


def assert_confined(host, request, call):
    path = unquote(unquote(request.url.raw_path.decode().partition("?")[0])).replace("\\", "/")
    path = posixpath.normpath("/".join(part.strip() for part in path.split("/")))
    prefix = f"{urlsplit(host.api).path}/repos/acme/app"
    assert request.url.host == urlsplit(host.api).hostname, call
    assert f"{path}/".startswith(f"{prefix}/"), call
    assert "sudo" not in request.headers, call
    assert not any(request.url.params.get_list("sudo")), call
    assert not re.match(r"/(?:hooks|compare/.*:)", path.removeprefix(prefix)), call


@asynccontextmanager
async def open_connection(directory, host, answer, permissions=WRITE_ALL):
    """Yield a job's connection, and the requests that the forge receives. `answer` returns the JSON for each."""
    received = []

    def respond(request):
        received.append(request)
        return httpx.Response(200, stream=httpx.ByteStream(json.dumps(answer(request)).encode()))

    async def ignore(*_):
        pass

    repository = Repository("id", "acme/app", "added", "git", "acme/app", default_branch="main")
    credential = Token("credential", "the test")
    grant = Grant(repository, f"{host.web}/acme/app", directory, host, credential, permissions, "job", *[ignore] * 3)
    async with httpx.AsyncClient(trust_env=False, verify=False, transport=httpx.MockTransport(respond)) as http:
        connection = RelayConnection(RefRules(grant, http, directory), lambda: True)
        async with connection._resources:
            yield connection, received


def answer_rest(request):
    return [] if request.method == "GET" and LISTS.fullmatch(request.url.path) else ANSWER


@pytest.mark.slow
@pytest.mark.parametrize(
    ("host", "values"),
    [
        pytest.param(GITEA, (*HOSTILE[:2], HOSTILE[5]), id="quick"),
        pytest.param(GITEA, HOSTILE, id="gitea", marks=pytest.mark.nightly),
        pytest.param(GITHUB, HOSTILE, id="github", marks=pytest.mark.nightly),
    ],
)
async def test_no_parameter_of_any_route_leads_out_of_the_repository(
    tmp_path, monkeypatch, autojump_clock, host, values
):
    results = {"read_ref": "", "find_commit": COMMIT, "is_on_branch_or_tag": True, "classify": set()}
    results |= {"changes_workflows": False, "read_new_messages": "", "resolve": [COMMIT], "run_git": "x"}
    copy = SimpleNamespace(**{name: AsyncMock(return_value=value) for name, value in results.items()})
    copy.peel = AsyncMock(side_effect=lambda update: update)
    monkeypatch.setattr(RefRules, "open_copy", lambda _: nullcontext(copy))  # it accepts every name
    forwarded = set()
    async with open_connection(tmp_path, host, answer_rest) as (connection, received):
        for route in ROUTES:
            calls = [
                *generate_calls(route, values),
                *([("GET", "/pulls/main/topic", {})] if route.kind == "lookup" else []),
            ]
            for call in calls:
                await connection._handle(build_request(*call))
                for request in received:
                    if "authorization" in request.headers:
                        assert_confined(host, request, call)
                        forwarded |= {find_route(*call[:2])} if request.method == call[0] else set()
                received.clear()
        for prefix, value in product(("refs/heads/", "refs/tags/"), values):
            command = encode_line(f"{COMMIT} {'0' * 40} {prefix}{value}".encode()) + FLUSH
            await connection._handle(
                HttpRequest("POST", "/acme/app/git-receive-pack", {}, HEADERS, stream_body(command))
            )
            for request in received:
                if request.url.path != "/acme/app.git/git-receive-pack":
                    assert_confined(host, request, command)
            received.clear()
    assert {route for route in ROUTES if route.kind != "lookup" or host is GITEA} <= forwarded


CONTENT = b"content"
OID = hashlib.sha256(CONTENT).hexdigest()


def generate_lfs_calls():
    """Yield the method, path and body of each ordinary call, and of calls with one hostile value."""
    for value, template, method in product(
        (OID, *HOSTILE), ("objects/{}", f"objects/{OID}/{{}}", "{}/objects/batch", "{}"), ("GET", "PUT", "POST")
    ):
        yield method, f"/acme/app.git/info/lfs/{template.format(value)}", CONTENT
    for value, operation in product((OID, *HOSTILE), ("download", "upload")):
        item = {"oid": OID, "size": len(CONTENT)}
        for fields in (
            {"objects": [item | {"oid": value}]},
            {"objects": [item | {"Oid": value}]},
            {"ref": {"name": value}},
        ):
            body = json.dumps({"operation": operation, "Operation": "upload", "objects": [item]} | fields).encode()
            for repository in ("app", f"app/{value}", "vault"):
                yield "POST", f"/acme/{repository}.git/info/lfs/objects/batch", body
    yield "POST", "/acme/app.git/info/lfs/verify", b"{}"


@pytest.mark.parametrize(("host", "level"), list(product((GITEA, GITHUB), ("read", "write"))))
async def test_no_lfs_request_leads_out_of_the_repository(tmp_path, host, level):
    answer, methods = {"objects": [{"oid": OID, "actions": {"upload": {"href": host.web}}}]}, set()
    async with open_connection(tmp_path, host, lambda _: answer, {"contents": level}) as (connection, received):
        for call in generate_lfs_calls():
            await connection._handle(HttpRequest(*call[:2], {}, HEADERS, stream_body(call[2])).with_query("ref=.."))
            for request in (request for request in received if "authorization" in request.headers):
                path = str(request.url).removeprefix(f"{host.web}/acme/app.git/info/lfs/")
                assert re.fullmatch(rf"verify|objects/(?:batch|{OID}(?:/\d+)?)", path), call
                methods.add(request.method)
                if path == "objects/batch":
                    batch = json.loads(request.content)
                    assert batch.keys() <= {"operation", "objects", "ref"}, call
                    assert batch["objects"] == [{"oid": OID, "size": len(CONTENT)}], call
                    # Gitea would attach an object of another repository without receiving its content.
                    may_upload = level == "write" and (host is GITHUB or call[0] == "PUT")
                    assert batch["operation"] == "download" or may_upload, call
            received.clear()
    assert methods == {"GET", "POST", *(["PUT"] if level == "write" else [])}


def answer_graphql(request):
    if request.url.path != "/graphql":
        return answer_rest(request)
    return graph.answer(**json.loads(request.content))


async def is_forwarded(connection, received, query):
    """Return whether the forge receives the job's document. The relay's own lookups have a variable."""
    received.clear()
    body = stream_body(json.dumps({"query": query}).encode())
    await connection._handle(HttpRequest("POST", "/api/graphql", {}, HEADERS, body))
    documents = (json.loads(request.content) for request in received if request.url.path == "/graphql")
    return any(not document["variables"] for document in documents)


async def test_no_mutation_changes_another_repository(tmp_path):
    async with open_connection(tmp_path, GITHUB, answer_graphql) as (connection, received):
        for name, mutation in MUTATIONS.items():
            subject = "R" if "repository" in mutation.path else "IC" if "comment}" in mutation.path else "PR"
            branches = 'headRefName: "topic", baseRefName: "main"' if name == "createPullRequest" else ""
            own = f'{mutation.id_key}: "{subject}"'
            for fields in (own, f'{mutation.id_key}: "other{subject}"', f'{own}, headRepositoryId: "otherR"'):
                query = f"mutation {{ {name}(input: {{{fields}, {branches}}}) {{ clientMutationId }} }}"
                assert await is_forwarded(connection, received, query) == (fields == own), query


@pytest.mark.parametrize(
    "parents", [[], pytest.param(list(_REPOSITORY_FIELDS), marks=pytest.mark.nightly)], ids=["quick", "all"]
)
async def test_no_graphql_link_reveals_more_than_a_name(tmp_path, parents):
    """Every field that can lead to an account or another repository, directly and through each kind of fragment."""
    private = ("email", "issues { totalCount }", 'repository(name: "vault") { id }', "nodes { repository { isEmpty } }")
    async with open_connection(tmp_path, GITHUB, lambda _: {}) as (connection, received):
        for parent, link, field in product(("pullRequest", *parents), _LINK_SCOPES, ("id", *private)):
            shapes = (field, f"... on Node {{ alias: {field} }}", "...f")
            selection = shapes[len(parent + link + field) % len(shapes)]
            query = f'{{ repository(owner: "acme", name: "app") {{ {parent} {{ {link} {{ {selection} }} }} }} }}'
            query += f" fragment f on Node {{ {field} }}"
            is_commit_author = link == "author" and parent in _COMMIT_FIELDS  # a line of the commit, not an account
            assert await is_forwarded(connection, received, query) == (field == "id") or is_commit_author, query
