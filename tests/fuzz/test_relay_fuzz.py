"""Fuzzes the parsers of the relay: git's protocol, ref names, Git LFS and HTTP. A job controls their input."""

import json
import re
import subprocess
from contextlib import suppress
from io import BytesIO
from pathlib import Path
from random import Random
from urllib.parse import unquote

import httpx
import pytest
import structlog.testing
import trio.testing
from hypothesis import given, settings
from hypothesis import strategies as st

from coterie.features.relay.connection import RelayConnection
from coterie.features.relay.git.git_protocol import (
    FLUSH,
    encode_line,
    encode_push_request,
    encode_report,
    read_push_request,
)
from coterie.features.relay.git.lfs_relay import parse_batch_request
from coterie.features.relay.git.ref_names import is_valid_ref
from coterie.features.relay.grant import Grant, RelayError
from coterie.features.relay.ref_rules import RefRules
from coterie.forge.credentials.tokens import Token
from coterie.forge.hosts import parse_host
from coterie_protocols.errors import BadMessage
from coterie_protocols.scheduling.repositories import Repository
from coterie_protocols.workflow.authority.token_permissions import READ_ALL
from fuzz.run import mutate
from support.nightly import mark_nightly

SEEDS = [0, *mark_nightly(range(1, 20))]
A, B, ZERO, OID = "a" * 40, "b" * 40, "0" * 40, "c" * 64
COMMANDS = (
    (f"{A} {B} refs/heads/main\0 report-status side-band-64k push-options=1 agent=git/2\n",),
    (f"shallow {A}\n", f"{ZERO} {B} refs/tags/v1\0atomic", f"{A} {ZERO} refs/heads/\u00e9"),
    (f"{'0' * 64} {OID} refs/notes/x\0object-format=sha256",),
)
PUSHES = [b"".join(encode_line(line.encode()) for line in lines) + FLUSH + b"PACK" for lines in COMMANDS]
BATCH = {"operation": "download", "objects": [{"oid": OID, "size": 1}], "ref": {"name": "refs/heads/main"}}
REQUESTS = (
    ("GET", "/api/v1/repos/acme/app/issues/1/timeline?page=2&sudo=root", ""),
    ("GET", "/api/v1/repos/acme/app/compare/main...acme:fix", ""),
    ("GET", "/api/v1/repos/acme/app/compare/..acme:/..acme:/other/readme", ""),
    ("GET", "/api/v1/repos/acme/app/contents/a/%2e%2e/%252e%252e/hooks", ""),
    ("GET", "/api/v1/repos/acme/other/releases/assets/1", ""),
    ("POST", "/api/v1/repos/acme/app/releases", '{"tag_name": "v1"}'),
    ("GET", "/acme/app.git/info/refs?service=git-upload-pack&service=git-receive-pack", ""),
    ("POST", "/acme/app.git/git-receive-pack", PUSHES[0].decode()),
    ("POST", "/acme/app.git/info/lfs/objects/batch", json.dumps(BATCH)),
    ("POST", "/acme/app.git/info/lfs/objects/batch", "[" * 2000),
)
LOOKUP = re.compile(r"/api/v3/repos/([\w.-]+/[\w.-]+)")
"""The relay's own question whether another repository is public. Here, none is, and the job must not see the answer."""
PRIVATE_NAME = "acme/private-name"
KEYS = st.sampled_from(["operation", "Operation", "objects", "oid", "OID", "size", "ref", "name", "hash_algo"])
VALUES = st.recursive(
    st.sampled_from([None, True, -1, 1, 1.5, OID, f"{OID}\n", "download", "upload", "sha256", "\ud800"]),
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(KEYS, inner, max_size=3),
    max_leaves=6,
)


@pytest.mark.parametrize("seed", SEEDS)
def test_the_forwarded_push_means_what_was_checked(seed: int) -> None:
    rng, accepted = Random(seed), 0
    for data in (*PUSHES, *(mutate(PUSHES, rng) for _ in range(3000))):
        with suppress(BadMessage):
            push = read_push_request(body := BytesIO(data))
            commands, accepted = encode_push_request(push), accepted + 1
            forwarded = read_push_request(BytesIO(commands))
            assert (forwarded.updates, forwarded.shallow) == (push.updates, push.shallow), data
            assert len(commands) <= body.tell(), data
            assert not forwarded.has_capability("push-options"), data
            assert encode_report(push, "denied").endswith(FLUSH)
    assert accepted > len(PUSHES)


@pytest.mark.slow
@settings(max_examples=60, deadline=None, derandomize=True)
@given(st.lists(st.sampled_from([*"a/.@{-~ *\n\u00e9", ".lock", "b", "c"]), max_size=5).map("".join))
def test_ref_names_are_valid_exactly_if_git_accepts_them(name: str) -> None:
    ref = f"refs/heads/{name}"
    assert is_valid_ref(ref) == (subprocess.run(["git", "check-ref-format", ref], check=False).returncode == 0)


@settings(max_examples=100, deadline=None, derandomize=True)
@given(st.dictionaries(KEYS, VALUES, max_size=2), st.dictionaries(KEYS, VALUES, max_size=2))
def test_an_lfs_batch_is_rejected_or_reduced_to_checked_values(outer, inner) -> None:
    with suppress(RelayError):
        checked = parse_batch_request({**BATCH, "objects": [{"oid": OID, "size": 1, **inner}], **outer})
        assert checked.keys() <= BATCH.keys()
        assert all(item == {"oid": OID, "size": 1} and item["size"] is not True for item in checked["objects"])
        assert parse_batch_request(json.loads(json.dumps(checked))) == checked


def mutate_request(rng: Random) -> bytes:
    """Mutate the target, the body or the whole request. Only the last kind is likely to break the framing."""
    method, *texts = rng.choice(REQUESTS)
    parts, choice = [text.encode() for text in texts], rng.randrange(4)
    if choice < len(parts):
        parts[choice] = mutate([parts[choice] or b"{}"], rng)
    head = f" HTTP/1.1\r\nHost: forge.test\r\nAuthorization: token job\r\nContent-Length: {len(parts[1])}\r\n\r\n"
    request = f"{method} ".encode() + parts[0] + head.encode() + parts[1]
    return mutate([request], rng) if choice == len(parts) else request


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
async def test_no_bytes_make_a_read_only_token_write_or_leave_its_repository(seed: int, tmp_path: Path) -> None:
    rng, host, privileged = Random(seed), parse_host("https://forge.test", {}), list[httpx.Request]()

    def respond(request: httpx.Request) -> httpx.Response:
        is_privileged, lookup = (
            request.headers.get("authorization") in authorizations,
            LOOKUP.fullmatch(request.url.path),
        )
        if is_privileged and request.method == "GET" and not request.url.query and lookup and lookup[1] != "acme/app":
            return httpx.Response(200, json={"id": 1, "full_name": PRIVATE_NAME, "private": True})
        privileged.extend([request] if is_privileged else [])
        return httpx.Response(200, stream=httpx.ByteStream(b"{}"))

    async def record(*_: object) -> None:
        pytest.fail("a read-only token changed something")

    repository, url = Repository("id", "acme/app", "added", "git", "acme/app"), f"{host.web}/acme/app"
    grant = Grant(
        repository, url, tmp_path, host, Token("credential", "the test"), READ_ALL, "job", record, record, record
    )
    async with httpx.AsyncClient(transport=httpx.MockTransport(respond), trust_env=False) as http:
        rules = RefRules(grant, http, tmp_path)
        authorizations = (rules.api_authorization, rules.git_authorization)
        for _ in range(500):
            data, (client, server) = mutate_request(rng), trio.testing.memory_stream_pair()
            await client.send_all(data)
            await client.send_eof()
            with structlog.testing.capture_logs() as crashes:
                await RelayConnection(rules, lambda: True).serve(server)
            assert not crashes, data
            await server.aclose()
            assert PRIVATE_NAME.encode() not in b"".join([chunk async for chunk in client]), data
    assert len(privileged) > 20
    for request in privileged:
        path = unquote(request.url.path)
        assert request.url.host == "forge.test"
        assert f"{path}/".startswith(("/api/v3/repos/acme/app/", "/acme/app.git/")), path
        assert "/../" not in f"{path}/"
        assert "sudo" not in request.url.params
        assert "git-receive-pack" not in request.url.params.get_list("service")
        assert request.method == "GET" or json.loads(request.content)["operation"] == "download"
