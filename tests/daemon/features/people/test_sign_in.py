"""Tests the guards of sign-in: the OAuth flow, sessions, and what a signed-in person can reach."""

import re
from collections.abc import AsyncIterator
from dataclasses import replace
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import httpx
import pytest
import trio
from pydantic import ValidationError
from trio.testing import MockClock, wait_all_tasks_blocked

from coterie.api.routing import LINK, READER, WRITER
from coterie.cluster.daemon_service import DaemonService
from coterie.cluster.repository_records import delete_repository, save_repository
from coterie.cluster.views import ObstacleView
from coterie.features.people.settings import WebServerConfig
from coterie.features.people.web.sessions import SESSION_S, PersonSessions
from coterie.forge.client.api import GitHubApi
from coterie.forge.events.reasons import ReasonRecord, publish_record
from coterie.forge.hosts import parse_host
from coterie.system.wall_clock import unix_ms
from coterie_protocols.clock.ops import Note
from coterie_protocols.errors import TryLater
from coterie_protocols.replica.queries.runs import RunQueries
from coterie_protocols.scheduling.notes import SIGN_OUTS_TOPIC_PREFIX
from coterie_protocols.scheduling.repositories import Repository
from coterie_protocols.stimuli import TaskResult
from protocols.builders import EventBuilder, key
from support.assembly import get_all_routes
from support.service_harness import WORKFLOW_TEXT
from support.web_harness import ADA, APP, FORGE, HIDDEN, URL, WebHarness, fake_oauth_forge  # noqa: F401

COOKIE = "__Host-coterie-session"
HIDDEN_TEXT = WORKFLOW_TEXT.replace("name: ci", "name: hidden-workflow")


@pytest.fixture
async def web(tmp_path: Path, autojump_clock: MockClock) -> AsyncIterator[WebHarness]:
    autojump_clock.autojump_threshold = 1
    async with WebHarness(tmp_path).start() as harness:
        yield harness
        autojump_clock.autojump_threshold = 0


def forge_session(web: WebHarness, signer: int, url: str = URL, now_ms=unix_ms) -> dict[str, str]:
    """Return the header with a session that the key `signer` has signed."""
    return {"cookie": f"{COOKIE}={PersonSessions(web.member.peer.node, key(signer), url, FORGE, now_ms).issue(ADA)}"}


@pytest.mark.slow
async def test_a_reader_sees_nothing_of_another_repository_through_any_route(
    web: WebHarness, autojump_clock: MockClock
) -> None:
    own, hidden = await web.push(), await web.push(HIDDEN, "hidden-branch", text=HIDDEN_TEXT)
    await web.register(HIDDEN)
    await web.sign_in()
    declared = {(route.method, route.path.replace(":path", "")): route.audiences for route in get_all_routes()}
    routes = list(declared)
    allowed = {route for route, audiences in declared.items() if audiences & {READER, WRITER}}
    assert {route for route, audiences in declared.items() if LINK in audiences} <= allowed

    async def request(method: str, path: str, run: str, repository: str) -> tuple[int, str]:
        path, workflow = re.sub(r"\{\w+\}", "build", path.replace("{run}", run)), f"{repository}:ci.yml"
        query = {"repository": repository, "name": workflow, "text": "i", "run": run}
        body = {"event": "workflow_dispatch", "workflow": workflow} if "trigger" in path else {}
        response = await web.browser.request(method, path, params=query, json=body)
        return response.status_code, response.text

    for method, path in (route for route in routes if route != ("GET", "/v1/feed")):
        web.forwarded.clear()
        autojump_clock.jump(0.5)  # stay within the rate limit
        answer = await request(method, path, hidden, HIDDEN.name)
        assert answer == await request(method, path, hidden[::-1], f"{FORGE}/acme/absent"), path
        assert answer == await request(method, path, hidden[:12], "hidden"), path
        assert not web.people.calls
        status, text = await request(method, path, own, APP.name)
        assert not re.search(f"hidden|{hidden}|{HIDDEN.id}", text + answer[1]), path
        assert status != 429
        is_denied = status == 404 or text.startswith("<!doctype html>")
        assert (method, path) in allowed or (is_denied and not web.forwarded), path
        assert method == "GET" or not web.forwarded, path
        web.people.calls.clear()


async def test_lists_counts_and_filters_cover_only_readable_runs(web: WebHarness) -> None:
    own, hidden = await web.push(), await web.push(HIDDEN, "hidden-branch", text=HIDDEN_TEXT)
    unpushed = await web.push(is_fetched=False)
    await web.overview.get_row(hidden)
    assert len(web.overview._index.get_filter_options().repositories) == 2
    await web.sign_in()
    listed = (await web.browser.get("/v1/runs")).json()
    assert [row["run"] for row in listed["rows"]] == [own]
    assert (listed["repositories"], listed["branches"], listed["workflows"]) == ([APP.name], ["main"], ["ci"])
    assert (await web.browser.get("/v1/runs?text=hidden")).json()["rows"] == []
    assert (await web.browser.get("/v1/repository-summaries")).json()["total"] == 1
    for path in (f"/v1/runs?before={hidden}", f"/v1/workflows/{unpushed}", f"/v1/workflows/{own}/../{hidden}"):
        assert (await web.browser.get(path)).status_code == 404
    assert len(web.overview._index.get_filter_options().repositories) == 2


async def test_a_short_id_is_resolved_among_the_readable_runs(web: WebHarness, autojump_clock: MockClock) -> None:
    async def get(path: str) -> tuple[int, str]:
        autojump_clock.jump(0.5)  # stay within the rate limit
        response = await web.browser.get(path)
        return response.status_code, response.json().get("run", response.text)

    async def push_namesakes(repository: Repository, runs: dict[str, str]) -> tuple[str, str]:
        """Push until a new run's ID has the first character of one in `runs`."""
        while (run := await web.push(repository, text=f"{WORKFLOW_TEXT}# {next(numbers)}"))[0] not in runs:
            if repository is APP:
                runs[run[0]] = run
        return runs[run[0]], run

    numbers, own = count(), dict[str, str]()
    twin, _ = await push_namesakes(APP, own)
    del own[twin[0]]
    while not own:
        own = {run[0]: run for run in [await web.push(text=f"{WORKFLOW_TEXT}# {next(numbers)}")] if run[0] != twin[0]}
    visible, hidden = await push_namesakes(HIDDEN, own)
    await web.sign_in()
    for path in ("/v1/runs/{}", "/v1/workflows/{}"):
        assert await get(path.format(visible[:12])) == await get(path.format(visible[0])) == (200, visible)
        assert await get(path.format(hidden[:12])) == await get(path.format("0" * 12))
    assert "2 runs have an ID that starts like this" in (await get(f"/v1/runs/{twin[0]}"))[1]


async def test_reasons_cover_only_readable_repositories(web: WebHarness) -> None:
    node = web.member.peer.node
    await save_repository(node, replace(APP, former_names=HIDDEN.name))
    for repository in (APP, HIDDEN):
        record = ReasonRecord("refs/heads/main", "a" * 40, "", 0, 1, False, (("ci.yml", repository.full_name),))
        await publish_record(node, repository.id, record)
    assert "acme" not in (await web.browser.get("/v1/reasons")).text
    await web.sign_in()
    for query in ({}, {"commit": "AAAA"}, {"repository": APP.name}):
        (listed,) = (await web.browser.get("/v1/reasons", params=query)).json()["repositories"]
        assert listed["changes"][0]["reasons"] == [{"workflow": "ci.yml", "reason": "acme/app"}]
    assert (await web.browser.get("/v1/reasons", params={"repository": HIDDEN.name})).json()["repositories"] == []


async def test_a_repository_does_not_inherit_the_runs_of_its_namesake(web: WebHarness) -> None:
    old, namesake = await web.push(HIDDEN), replace(HIDDEN, id="cc" * 8)
    await delete_repository(web.member.peer.node, HIDDEN.id)
    await save_repository(web.member.peer.node, namesake)
    web.people.permissions = {namesake.id: "write"}
    await web.sign_in()
    assert (await web.browser.get("/v1/runs")).json()["rows"] == []
    assert (await web.browser.get(f"/v1/workflows/{old}")).status_code == 404


@pytest.mark.slow
@pytest.mark.parametrize("loss", ["permission", "outage", "sign-out", "link"])
async def test_the_feed_is_scoped_and_ends_with_the_access(
    web: WebHarness, autojump_clock: MockClock, loss: str
) -> None:
    own, chunks = await web.push(), list[bytes]()
    await web.sign_in()
    base = web.links.get_url(own).removeprefix(URL) if loss == "link" else ""
    headers = [(b"cookie", f"{COOKIE}={web.browser.cookies[COOKIE]}".encode())]
    scope = {"type": "http", "http_version": "1.1", "method": "GET", "path": f"{base}/v1/feed", "headers": headers}
    messages = [{"type": "http.request"}]

    async def receive():
        return messages.pop() if messages else await trio.sleep_forever()

    async def send(message) -> None:
        chunks.append(message.get("body", b""))

    with trio.fail_after(180):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(web.app, scope, receive, send)
            await wait_all_tasks_blocked()
            hidden = await web.push(HIDDEN)
            await web.service.cancel(own, "")
            autojump_clock.autojump_threshold = 0.01
            await trio.sleep(31)
            assert nursery.child_tasks
            if loss == "sign-out":
                await web.browser.post("/sign-out")
            elif loss == "link":
                await web.links.revoke(own)
            else:
                web.people.permissions = {APP.id: TryLater("the forge is down")} if loss == "outage" else {}
    feed = b"".join(chunks).decode()
    assert (own in feed, hidden in feed, '"coterie":true' in feed) == (True, False, False)
    assert (await web.browser.get(f"{base}/v1/workflows/{own}")).status_code in (401, 404)


async def test_writes_are_made_as_the_person_and_only_from_the_site(web: WebHarness) -> None:
    run, workflow = await web.push(), await web.register(APP)
    web.people.permissions = {APP.id: "write"}
    await web.sign_in()
    dispatch = {"event": "workflow_dispatch", "workflow": workflow}
    writes = {f"/v1/workflows/{run}/{action}": {} for action in ("rerun", "cancel", "approval")} | {
        "/v1/triggers": dispatch
    }
    for origin in ("", "null", f"{URL}:8443", f"{URL}.example.com"):
        for path in (*writes, "/sign-out"):
            assert (await web.browser.post(path, json=writes.get(path), headers={"origin": origin})).status_code == 403
    for path, body in (
        (f"/v1/workflows/{run}/rerun", {"secrets": {"A": "b"}}),
        (f"/v1/workflows/{run}/rerun", {"pause_s": 60}),
        ("/v1/triggers", {**dispatch, "event": "push"}),
        ("/v1/triggers", {**dispatch, "payload": {"sender": "eve"}}),
    ):
        assert (await web.browser.post(path, json=body)).status_code == 403
    assert (await web.browser.post("/v1/triggers", content=b" " * 70_000)).status_code == 413
    assert not web.people.calls
    for path, body in writes.items():
        assert (await web.browser.post(path, json=body)).is_success
    assert web.people.calls == [(ADA, run), (ADA, run), (ADA, run, None), (ADA, APP.id, "ci.yml", "", {})]


async def test_a_sign_in_starts_on_one_member_and_ends_on_another(tmp_path: Path, autojump_clock: MockClock) -> None:
    history = EventBuilder()
    history.join(2)
    history.set_roles(1, 2, "submit", "work", "vouch")
    one, two = WebHarness(tmp_path / "one", history, 1), WebHarness(tmp_path / "two", history, 2)
    async with two.start(), one.start():
        response = await one.sign_in("/runs?status=failure", finisher=two)
        assert response.headers["location"] == f"{URL}/runs?status=failure"
        [cookie] = (text for text in response.headers.get_list("set-cookie") if text.startswith(COOKIE))
        assert {"HttpOnly", "Secure", "SameSite=lax", "Path=/"} <= set(cookie.split("; "))
        assert "forge-token" not in str(response.headers)
        one.browser.cookies = two.browser.cookies
        assert (await one.browser.get("/session")).json()["person"] == "ada"


async def test_a_sign_in_needs_its_state_its_verifier_and_a_readable_repository(web: WebHarness) -> None:
    async def get_error(**query: str) -> str:
        state = (await web.browser.get("/sign-in")).cookies["__Host-coterie-sign-in"].split(".")[0]
        response = await web.browser.get("/sign-in/callback", params={"state": state, **query})
        return response.headers["location"].removeprefix(f"{URL}/?error=")

    assert await get_error(state="another", code="code") == "expired"
    assert await get_error(error="access_denied") == "denied"
    assert await get_error(code="the challenge of another browser") == "forge"
    web.people.permissions = {}
    assert (await web.sign_in()).headers["location"] == f"{URL}/?error=no-access"
    assert (await web.browser.get("/session")).status_code == 401
    assert 429 in [(await web.sign_in()).status_code for _ in range(15)]


async def test_a_sign_in_never_redirects_to_another_site(web: WebHarness) -> None:
    for target in (
        "https://example.com",
        "//example.com",
        "/\\example.com",
        "@example.com",
        ".example.com",
        "/\r\na: b",
    ):
        assert (await web.sign_in(target)).headers["location"] == f"{URL}/"


async def test_only_current_vouching_members_can_make_a_session(tmp_path: Path, autojump_clock: MockClock) -> None:
    history = EventBuilder()
    for number in (2, 4, 5):
        history.join(number)
        granted = history.set_roles(1, number, "submit", "vouch")
    history.join(3)
    history.remove(1, 4)
    history.set_roles(1, 5, "submit", after=[granted])
    async with WebHarness(tmp_path / "one", history).start() as web:
        valid = forge_session(web, 2)
        invalid = [
            *(forge_session(web, signer) for signer in (3, 4, 5, 9)),
            forge_session(web, 2, url="https://other.example.org"),
            forge_session(web, 2, now_ms=lambda: unix_ms() - SESSION_S * 1000),
            {"cookie": valid["cookie"].replace(f"={ADA.id}.", "=8.")},
            {"cookie": f"{COOKIE}=...."},
        ]
        assert (await web.browser.get("/session", headers=valid)).status_code == 200
        assert {(await web.browser.get("/session", headers=headers)).status_code for headers in invalid} == {401}
    async with WebHarness(tmp_path / "three", history, 3).start() as three:
        for response in (await three.browser.get("/sign-in"), await web.sign_in(finisher=three)):
            assert response.headers["location"] == f"{URL}/?error=unavailable"


async def test_signing_out_invalidates_copies_of_the_cookie(tmp_path: Path, autojump_clock: MockClock) -> None:
    history, topic = EventBuilder(), f"{SIGN_OUTS_TOPIC_PREFIX}{FORGE}/{ADA.id}"
    history.join(2)
    history.join(3)
    history.write(2, Note(topic, {key(2).peer_id: "1"}), parents=[history.set_roles(1, 2, "work", "vouch")])
    for number in (1, 3):
        history.write(number, Note(topic, {key(2).peer_id: "", key(3).peer_id: "9"}), parents=history.heads())
    async with WebHarness(tmp_path, history).start() as web:
        await web.sign_in()
        copy = {"cookie": f"{COOKIE}={web.browser.cookies[COOKIE]}"}
        assert copy["cookie"].split(".")[2] == "1"
        await web.browser.post("/sign-out")
        assert (COOKIE in web.browser.cookies, (await web.browser.get("/session", headers=copy)).status_code) == (
            False,
            401,
        )
        await web.sign_in()
        assert (await web.browser.get("/session")).status_code == 200


@pytest.mark.parametrize(("roles", "status"), [(("work", "vouch"), 200), (("submit", "work"), 403)])
async def test_a_sign_out_takes_effect_or_fails(
    tmp_path: Path, autojump_clock: MockClock, roles: tuple[str, ...], status: int
) -> None:
    history = EventBuilder()
    history.join(2)
    history.set_roles(1, 2, *roles)
    session = forge_session(WebHarness(tmp_path / "one", history), 1)
    async with WebHarness(tmp_path / "two", history, 2).start() as web:
        assert (await web.browser.post("/sign-out", headers=session)).status_code == status
        assert (await web.browser.get("/session", headers=session)).status_code == (401 if status == 200 else 200)


async def test_concurrent_sign_outs_are_recorded_once(web: WebHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    session, revoke, calls = forge_session(web, 1), PersonSessions.revoke, list[str]()

    async def revoke_later(sessions: PersonSessions, cookie: str) -> None:
        calls.append(cookie)
        await wait_all_tasks_blocked()
        await revoke(sessions, cookie)

    monkeypatch.setattr(PersonSessions, "revoke", revoke_later)
    async with trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(lambda: web.browser.post("/sign-out", headers=session))
    assert len(calls) == 1


async def test_a_person_cannot_use_up_the_rate_limit_of_the_forge(
    web: WebHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    run, lookup = await web.push(), AsyncMock(side_effect=[TryLater("the token was rejected"), {"build": False}])
    view = web.service.run(run)
    waiting = replace(view, jobs=(replace(view.jobs[0], approvers=("team",)),))
    monkeypatch.setattr(DaemonService, "run", lambda *_: waiting)
    monkeypatch.setattr(RunQueries, "get_pending_approvals", lambda *_: [(SimpleNamespace(id="build"), None)])
    monkeypatch.setattr(web.people, "list_decidable", lookup)
    await web.sign_in()
    for expected in (["team"], ["team", "you"], ["team", "you"]):
        assert (await web.browser.get(f"/v1/workflows/{run}")).json()["jobs"][0]["approvers"] == expected
    assert (await web.browser.get(f"/v1/workflows/{run}")).json()["reject_only"] == ["build"]
    statuses = [(await web.browser.post(f"/v1/workflows/{run}/cancel")).status_code for _ in range(32)]
    assert (statuses[29:], len(web.people.calls)) == ([200, 429, 429], 30)


async def test_an_action_fails_quickly_while_the_forge_is_down(
    web: WebHarness, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    run, refuse = await web.push(), Mock(side_effect=httpx.ConnectError("refused"))
    api = GitHubApi(parse_host(FORGE, {}), None, httpx.AsyncClient(transport=httpx.MockTransport(refuse)))
    monkeypatch.setattr(web.people, "rerun", lambda *_, **__: api.get("/user"))
    await web.sign_in()
    autojump_clock.autojump_threshold = 0.01
    response = await web.browser.post(f"/v1/workflows/{run}/rerun", json={})
    assert (refuse.call_count, response.status_code, response.json()["hint"]) == (2, 503, "try again later")


@pytest.mark.parametrize("is_stalled", [False, True])
async def test_a_workflow_of_a_lost_poller_does_not_hide_the_others(
    web: WebHarness, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch, is_stalled: bool
) -> None:
    lost, present, fetch = await web.register(APP), await web.register(HIDDEN), web.node.registry.fetch_listener

    async def fetch_listener(registration):
        if registration.op.name == lost:
            if is_stalled:
                await trio.sleep_forever()
            raise TryLater("no reachable peer has the blob")
        return await fetch(registration)

    monkeypatch.setattr(web.node.registry, "fetch_listener", fetch_listener)
    monkeypatch.setattr(web.node.registry, "is_stored", lambda registration: registration.op.name != lost)
    web.people.permissions = dict.fromkeys((APP.id, HIDDEN.id), "write")
    await web.sign_in()
    autojump_clock.autojump_threshold = 0.01
    listed = (await web.browser.get("/v1/registrations")).json()
    assert [item["name"] for item in listed["registrations"]] == [present]
    for name, status in ((lost, 503), (present, 200)):
        assert (await web.browser.get("/v1/registrations/inputs", params={"name": name})).status_code == status


async def test_a_run_shows_no_policy_or_quota_of_a_machine(web: WebHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    view = web.service.run(await web.push())
    job = replace(view.jobs[0], refused_by=(ObstacleView("secret policy", (), 1),), placement_note="secret rank")
    monkeypatch.setattr(DaemonService, "run", lambda *_: replace(view, jobs=(job,), limits={"a": "secret quota"}))
    await web.sign_in()
    response = await web.browser.get(f"/v1/workflows/{view.run}")
    assert (response.status_code, "secret " in response.text) == (200, False)


async def test_deployments_are_found_under_a_former_name(web: WebHarness) -> None:
    await save_repository(web.member.peer.node, replace(APP, name=f"{FORGE}/acme/shop", former_names=APP.name))
    await web.sign_in()
    assert (await web.browser.get("/v1/deployments", params={"repository": APP.name})).status_code == 200


async def test_job_output_is_never_part_of_the_site(web: WebHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    artifact = SimpleNamespace(name="report", blob=web.node.blobs.put(b"<script>"))
    run = await web.push()
    web.member.runner.finish("build", TaskResult("failure"))
    await web.node.wait_for_status(run, "failure")
    monkeypatch.setattr(DaemonService, "_find_artifacts", AsyncMock(return_value=(artifact,)))
    await web.sign_in()
    for path in ("logs/build", "artifacts/report"):
        response = await web.browser.get(f"/v1/workflows/{run}/{path}")
        assert (response.status_code, response.headers["x-content-type-options"]) == (200, "nosniff")
        assert "sandbox" in response.headers["content-security-policy"]
    assert (response.content, response.headers["content-disposition"]) == (b"<script>", "attachment")
    assert "script-src 'self'" in (await web.browser.get(f"/runs/{run}")).headers["content-security-policy"]


async def test_a_link_leads_a_signed_in_reader_to_the_full_page(web: WebHarness) -> None:
    own, hidden = await web.push(), await web.push(HIDDEN)
    await web.sign_in()
    assert (await web.browser.get(f"{web.links.get_url(own)}/jobs/build")).headers[
        "location"
    ] == f"/runs/{own}/jobs/build"
    assert (await web.browser.get(web.links.get_url(hidden))).status_code == 200


@pytest.mark.parametrize("url", ["", f"{URL}/coterie"])
def test_sign_in_needs_an_origin_of_its_own(url: str) -> None:
    with pytest.raises(ValidationError, match="without a path"):
        WebServerConfig(url=url, sign_in={"forge": FORGE, "client_id": "client"})
