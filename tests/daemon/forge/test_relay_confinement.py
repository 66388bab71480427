"""Every listed route, with hostile values in each parameter, sends the credential only to the job's repository."""

import json
import posixpath
import re
from contextlib import nullcontext
from itertools import product
from types import SimpleNamespace
from unittest.mock import AsyncMock
from urllib.parse import unquote, urlencode, urlsplit

import httpx
import pytest

from coterie.forge.hosts import Host, parse_host
from coterie.forge.relay.api_routes import ROUTES, find_route
from coterie.forge.relay.connection import RelayConnection
from coterie.forge.relay.git_protocol import FLUSH, encode_line
from coterie.forge.relay.grant import Grant
from coterie.forge.relay.ref_rules import RefRules
from coterie.forge.tokens import Token
from coterie.runner.service.http import HttpRequest
from coterie_protocols.scheduling.repositories import Repository
from coterie_protocols.workflow.token_permissions import WRITE_ALL

GITEA = Host("forge.test", "gitea", "https://forge.test", "https://forge.test/api/v1")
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


@pytest.mark.parametrize(
    ("host", "values"),
    [
        pytest.param(GITEA, (*HOSTILE[:2], HOSTILE[5]), id="quick"),
        pytest.param(GITEA, HOSTILE, id="gitea", marks=pytest.mark.nightly),
        pytest.param(parse_host("github.com", {}), HOSTILE, id="github", marks=pytest.mark.nightly),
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
    received = []

    def respond(request):
        received.append(request)
        answer = [] if request.method == "GET" and LISTS.fullmatch(request.url.path) else ANSWER
        return httpx.Response(200, stream=httpx.ByteStream(json.dumps(answer).encode()))

    async def ignore(*_):
        pass

    repository = Repository("id", "acme/app", "added", "git", "acme/app", default_branch="main")
    credential = Token("credential", "the test")
    grant = Grant(repository, f"{host.web}/acme/app", tmp_path, host, credential, WRITE_ALL, "job", *[ignore] * 3)
    forwarded = set()
    async with httpx.AsyncClient(trust_env=False, verify=False, transport=httpx.MockTransport(respond)) as http:
        connection = RelayConnection(RefRules(grant, http, tmp_path), lambda: True)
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
        await connection._resources.aclose()
    assert {route for route in ROUTES if route.kind != "lookup" or host is GITEA} <= forwarded
