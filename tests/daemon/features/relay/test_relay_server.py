"""Which jobs a relay serves, and with which permissions."""

import json
from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import httpx
import pytest
import trio
import trio.testing
from cryptography.hazmat.primitives.asymmetric import rsa

from coterie.actions.runner.plans import RunPlanCache
from coterie.features.relay import loops
from coterie.features.relay.git.git_protocol import RefUpdate
from coterie.features.relay.grant import RelayError
from coterie.features.relay.handshake import RelayReply, RelayRequest, receive_message, send_message
from coterie.features.relay.job_quota import JobQuota
from coterie.features.relay.ref_rules import RefRules
from coterie.features.relay.server import RelayServer
from coterie.forge.client.write_budget import ASSURED_JOB_WRITES, HOUR_WRITES_MAX, WriteBudgets
from coterie.forge.credentials.app_key import AppKey
from coterie.forge.credentials.tokens import Token
from coterie.forge.hosts import parse_host
from coterie.forge.repositories.access import RepositoryAccess
from coterie.node.store.blobs.blob_store import BlobStore
from coterie.system.wall_clock import unix_ms
from coterie_protocols.clock.ops import RunFacts, TriggerKey
from coterie_protocols.clock.provenance import Provenance
from coterie_protocols.scheduling.repositories import Repository
from coterie_protocols.workflow.authority.token_permissions import WRITE_ALL
from coterie_protocols.workflow.blobs.document import encode_submission
from coterie_protocols.workflow.model import Submission
from coterie_protocols.workflow.planning.plan import plan_workflow
from coterie_protocols.workflow.run_metadata import RunMetadata
from protocols.builders import EventBuilder, claim, done, run_of, submit
from support.service_harness import ServiceHarness

WORKFLOW = """
on: workflow_dispatch
permissions: write-all
jobs:
  t: {runs-on: x, permissions: {contents: write, issues: write, pages: write}, steps: [{run: "true"}]}
"""
WANTED = {**WRITE_ALL, "administration": "write"}
FETCHED = Provenance("id", "github", is_added=True, is_fetched=True)
REPOSITORY = Repository("id", "forge.test/acme/app", "added", "github", "acme/app")


async def request_token(
    tmp_path,
    provenance=FETCHED,
    *,
    asker=2,
    has_ended=False,
    is_enabled=True,
    app=None,
    token="",
    own=None,
    budgets=None,
    **facts,
):
    """Return the reply to member `asker`, which wants all permissions for a task that member 2 has claimed.

    `token` is the job's, and `own` is the relay's personal token.
    """
    files = {"ci.yml": WORKFLOW.replace("pages: write", "pages: write, administration: write")}  # the parser rejects it
    submission = Submission(plan_workflow("ci.yml", WORKFLOW), "push", {}, {}, RunMetadata(actor="bot"), files)
    history, blobs = EventBuilder(), BlobStore(tmp_path / "blobs", 10_000_000)
    plan = blobs.put(encode_submission(submission))
    blobs.close()
    members = {number: history.join(number).header.author for number in (2, 3)}
    run = run_of(
        history.write(
            1,
            replace(
                submit(occasion=TriggerKey("ci.yml", "push/1")),
                plan=plan,
                facts=RunFacts(provenance=provenance, **facts),
            ),
        )
    )
    claimed = history.write(2, claim(run))
    if has_ended:
        history.write(2, done(run, claimed))
    harness = ServiceHarness(tmp_path, history, slots=0)

    async def find_access(_):
        host = parse_host("https://forge.test", {})
        return RepositoryAccess(REPOSITORY, f"{host.web}/acme/app.git", tmp_path, host, own, is_enabled)

    peer, blob_fetcher = harness.peer_harness.peer, harness.peer_harness.blob_fetcher
    server = RelayServer(
        peer.node,
        RunPlanCache(harness.blobs),
        blob_fetcher,
        find_access,
        tmp_path / "relay",
        app,
        budgets or WriteBudgets(),
    )
    client, stream = trio.testing.memory_stream_pair()
    async with trio.open_nursery() as nursery, client:
        nursery.start_soon(server.handle_stream, members[asker], stream)
        await send_message(client, RelayRequest(run=run, claim=claimed.cid, permissions=WANTED, token=token))
        return await receive_message(client, RelayReply)


@pytest.mark.parametrize(
    ("provenance", "level"),
    [(FETCHED, "write"), (replace(FETCHED, is_fork=True), "read"), (replace(FETCHED, is_fetched=False), "read")],
)
async def test_permissions_are_bounded_by_the_plan_and_the_provenance(tmp_path, provenance, level):
    reply = await request_token(tmp_path, provenance)
    assert reply.permissions == dict.fromkeys(("contents", "issues", "pages"), level)


async def test_a_debug_run_has_no_write_token_even_if_it_claims_to_be_fetched(tmp_path):
    reply = await request_token(tmp_path, FETCHED, pause_s=60)
    assert set(reply.permissions.values()) == {"read"}


@pytest.mark.parametrize("change", [{"asker": 3}, {"has_ended": True}, {"is_enabled": False}])
async def test_only_the_holder_of_a_running_attempt_is_served(tmp_path, change, autojump_clock):
    reply = await request_token(tmp_path, **change)
    assert (bool(reply.problem), reply.permissions, reply.remote) == (True, {}, "")


async def test_an_installation_token_is_scoped_and_revoked(tmp_path, monkeypatch):
    requests = []

    def respond(request):
        requests.append(request)
        installation = {"id": 7, "permissions": {"contents": "write", "issues": "read", "workflows": "write"}}
        installation["permissions"]["administration"] = "write"
        return httpx.Response(200, json={**installation, "token": "ghs_1", "expires_at": "2030-01-01T00:00:00Z"})

    transport = httpx.MockTransport(respond)
    monkeypatch.setattr("coterie.features.relay.server.http_client", lambda: httpx.AsyncClient(transport=transport))
    reply = await request_token(tmp_path, app=AppKey("1", rsa.generate_private_key(65537, 1024), unix_ms))
    *_, creation, revocation = requests
    permissions = {"metadata": "read", "contents": "write", "issues": "read"}
    assert (reply.token, json.loads(creation.content)) == (
        "ghs_1",
        {"repositories": ["app"], "permissions": permissions},
    )
    assert (revocation.method, revocation.headers["authorization"]) == ("DELETE", "Bearer ghs_1")
    app = AppKey("1", rsa.generate_private_key(65537, 1024), unix_ms)
    reply = await request_token(tmp_path / "dependabot", app=app, untrusted="dependabot")
    assert (reply.token, reply.permissions["contents"]) == ("", "write"), "GitHub could not limit it to some branches"


@pytest.mark.parametrize(("scope", "credential"), [("checks", "personal"), ("contents", "ghs_1")])
async def test_an_app_with_only_checks_leaves_jobs_to_the_personal_token(tmp_path, monkeypatch, scope, credential):
    document = {"id": 7, "permissions": {scope: "write"}, "token": "ghs_1", "expires_at": "2100-01-01T00:00:00Z"}
    transport = httpx.MockTransport(lambda _: httpx.Response(200, json=document))
    monkeypatch.setattr(JobQuota, "spend_write", lambda _, __, budget: budget.record(trio.current_time(), is_job=True))
    monkeypatch.setattr("coterie.features.relay.server.http_client", lambda: httpx.AsyncClient(transport=transport))
    connection = Mock(return_value=Mock(serve=AsyncMock()))
    monkeypatch.setattr("coterie.features.relay.server.RelayConnection", connection)
    app = AppKey("1", rsa.generate_private_key(65537, 1024), unix_ms)
    own, budgets = Token("personal", "GH_TOKEN"), WriteBudgets()
    await request_token(tmp_path, app=app, token="of-the-job", own=own, budgets=budgets)
    grant = connection.call_args.args[0].grant
    assert grant.credential.value == credential
    for _ in range(ASSURED_JOB_WRITES + 1):
        grant.spend_write()
    personal, installed = budgets.get_for_token("forge.test", own.digest), budgets.get_for_app("forge.test", "Acme/lib")
    assert (personal if credential == "personal" else installed).count_left(trio.current_time()) == HOUR_WRITES_MAX - 1


async def test_the_pushes_of_a_job_go_through_the_loop_guard_of_its_run(tmp_path, monkeypatch):
    connection = Mock(return_value=Mock(serve=AsyncMock()))
    monkeypatch.setattr("coterie.features.relay.server.RelayConnection", connection)
    monkeypatch.setattr(loops, "ROUNDS_MAX", 0)
    await request_token(tmp_path, token="of-the-job")
    rules, update = connection.call_args.args[0], RefUpdate("refs/heads/a", "a" * 40, "b" * 40)
    monkeypatch.setattr(RefRules, "check", AsyncMock(return_value=[update]))
    with pytest.raises(RelayError, match="a job here pushed, and bot pushed"):
        await rules.authorize([update], None)
