"""Tests that a run link shows one run, read-only, until it is revoked, and that a badge shows only a status."""

import time
from contextlib import aclosing, asynccontextmanager, suppress
from dataclasses import replace
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest
import trio
from starlette.responses import Response
from trio.testing import MockClock, wait_all_tasks_blocked

from coterie.api.problems import RequestRejected
from coterie.api.routing import LINK, READER, WRITER
from coterie.client.calls.client import Client
from coterie.cluster.daemon_service import DaemonService
from coterie.cluster.requests import RerunRequest
from coterie.cluster.runs.links import RunLinks
from coterie.features.people.web import limits
from coterie.features.people.web.routes import LINK_DOWNLOAD_BYTES_MAX
from coterie_protocols.clock.ops import Note
from coterie_protocols.errors import NotAllowed, TryLater, UserError
from coterie_protocols.scheduling.notes import ALL_RUNS, LINK_URLS_TOPIC
from coterie_protocols.stimuli import TaskResult
from protocols.builders import EventBuilder, key
from support.assembly import get_all_routes
from support.cli_runner import Cli
from support.service_harness import REQUEST, WORKFLOW_TEXT, ServiceHarness
from support.web_harness import APP, HIDDEN, WebHarness, fake_oauth_forge  # noqa: F401

URL = "https://ci.example.org/coterie"


def create_harness(tmp_path: Path, history: EventBuilder | None = None, slots: int = 0) -> WebHarness:
    return WebHarness(tmp_path, history, url=URL, has_sign_in=False, slots=slots)


async def fetch(web: WebHarness, url: str, method: str = "GET") -> tuple[int, str]:
    response = await web.browser.request(method, url)
    assert "default-src 'none'" in response.headers["content-security-policy"]
    return response.status_code, response.text


async def test_a_run_link_shows_only_results_and_logs(tmp_path: Path) -> None:
    async with create_harness(tmp_path, slots=1).start() as web:
        run = await web.push(event="workflow_dispatch", inputs={"target": "prod"})
        web.member.runner.finish("build", TaskResult("failure", reason="it broke", outputs={"key": "an output"}))
        await web.node.wait_for_status(run, "failure")
        url, shown = web.links.get_url(run), ""
        for route in (route for route in get_all_routes() if route.path != "/v1/feed"):
            if route.audiences.isdisjoint((LINK, READER, WRITER)):
                continue
            method, path = route.method, route.path.replace("{run}", run).replace("{job:path}", "build")
            status, text = await fetch(web, f"{url}{path}?text=begins&summaries=true", method)
            assert status == (200 if LINK in route.audiences else 404), path
            shown += text
        assert all(text in shown for text in ("it broke", "build begins", APP.name, "a" * 40))
        assert not any(text in shown for text in ("prod", "an output", web.member.replica.me))
        assert (await fetch(web, f"{url}/v1/workflows/{run}/lines/build?attempt=1"))[0] == 404


@pytest.mark.parametrize("forwarded_prefix", ["/coterie", "", "/other"])
async def test_links_work_behind_a_proxy_that_changes_the_prefix(tmp_path: Path, forwarded_prefix: str) -> None:
    async with create_harness(tmp_path).start() as web:
        path = web.links.get_url(await web.push()).replace(URL, forwarded_prefix)
        script = (await fetch(web, path))[1].partition('<script type="module" src="/coterie')[2].partition('"')[0]
        assert "installRouter" in (await fetch(web, forwarded_prefix + script))[1]
        assert (await web.browser.get(f"{path}/0", headers={"accept": "text/html"})).headers["location"] == "jobs/build"
        assert (await fetch(web, f"{path}/9"))[0] == 404


@pytest.mark.parametrize("part", ["/assets/a", "/assets/a/a.", "/runs/a", "/badges/a", "a."])
async def test_a_long_path_is_rejected_quickly(tmp_path: Path, part: str) -> None:
    """No rate limit applies to a request without a link, and routing it blocks the event loop."""
    async with create_harness(tmp_path).start() as web:
        start_s = time.thread_time()
        status, _ = await fetch(web, f"/assets/a/{part * (60_000 // len(part))}!")
        assert (status, time.thread_time() - start_s < 0.5) == (404, True)


async def test_a_script_gets_the_end_of_a_log_as_plain_text(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    @asynccontextmanager
    async def open_log(*_):
        async def read():
            yield b"\x1b]0;title\x07caf\xc3"
            yield b"\xa9\n" + b"x" * LINK_DOWNLOAD_BYTES_MAX  # the machine that runs a job sends all of its log

        async with aclosing(read()) as chunks:
            yield chunks

    monkeypatch.setattr(DaemonService, "open_log", open_log)
    async with create_harness(tmp_path).start() as web:
        status, text = await fetch(web, f"{web.links.get_url(await web.push())}/0")
        assert (status, text[:6], len(text) <= LINK_DOWNLOAD_BYTES_MAX) == (200, "café\nx", True)


async def test_an_unavailable_log_names_no_machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(DaemonService, "open_log", Mock(side_effect=TryLater("cannot dial attic at 10.0.0.7")))
    async with create_harness(tmp_path).start() as web:
        run = await web.push()
        for path in ("logs/build", "lines/build"):
            status, text = await fetch(web, f"{web.links.get_url(run)}/v1/workflows/{run}/{path}")
            assert (status, "offline" in text, "attic" in text) == (503, True, False)


async def test_a_run_link_grants_read_access_to_only_its_run(tmp_path: Path, autojump_clock: MockClock) -> None:
    history = EventBuilder()
    history.join(2)
    async with create_harness(tmp_path, history).start() as web:
        run, other, peer = await web.push(), await web.push(), web.member.peer
        url = RunLinks(peer.node, key(2), URL).get_url(run)
        assert (await fetch(web, f"{url}/v1/workflows/{run}"))[0] == 200
        rejection = await fetch(web, f"{url}/v1/workflows/{run}/cancel", "POST")
        assert rejection[0] == 404
        from_non_member = RunLinks(peer.node, key(9), URL).get_url(run)
        for invalid in (url.replace(run, other), url.replace(run, run[:12]), url[:-4], from_non_member, "/v1/status"):
            assert await fetch(web, invalid) == rejection
        for link, target in ((url, other), (url, run[:12]), (web.links.get_url(run[:-1]), run[:-1])):
            assert (await fetch(web, f"{link}/v1/workflows/{target}"))[0] == 404


@pytest.mark.parametrize(("text", "expected"), [(URL, URL), (f"{URL}> @team <", ""), ("javascript:alert(1)", "")])
async def test_a_published_url_is_used_only_if_it_is_a_web_address(tmp_path: Path, text: str, expected: str) -> None:
    history = EventBuilder()
    history.join(2)
    history.write(2, Note(LINK_URLS_TOPIC, {key(2).peer_id: text}))
    peer = ServiceHarness(tmp_path, history, 1).peer_harness
    assert RunLinks(peer.peer.node, peer.key).get_base_url() == expected


async def test_a_member_cannot_displace_an_admins_url_or_reissue_a_revoked_link(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    history = EventBuilder()
    for number in (2, 3, 4, 5):
        history.join(number)
    history.write(1, Note(LINK_URLS_TOPIC, {key(1).peer_id: URL}))
    for number in (3, 4, 5):
        history.write(number, Note(LINK_URLS_TOPIC, {key(n).peer_id: "https://other.example" for n in (1, number)}))
    peer = ServiceHarness(tmp_path, history, 2).peer_harness
    async with peer.start():
        links = RunLinks(peer.peer.node, peer.key)
        assert links.get_url("run").startswith(URL)
        await links.revoke("run")
        with pytest.raises(NotAllowed, match="only an admin"):
            await links.issue("run")
        with pytest.raises(NotAllowed, match="only an admin"):
            await links.revoke(ALL_RUNS)
        assert links.get_url("run") == ""


async def test_a_revoked_run_link_never_works_again(tmp_path: Path, autojump_clock: MockClock) -> None:
    async with create_harness(tmp_path).start() as web:
        run, other, links = await web.push(), await web.push(), web.links
        with pytest.raises(UserError, match="no machine serves run links"):
            await replace(links, own_url="").issue(run)
        first, unrelated = links.get_url(run), links.get_url(other)
        await links.revoke(run)
        assert links.get_url(run) == ""
        second = (await links.issue(run)).url
        assert [(await fetch(web, url))[0] for url in (first, second, unrelated)] == [404, 200, 200]
        await links.revoke(ALL_RUNS)
        urls = (first, second, unrelated, links.get_url(other))
        assert [(await fetch(web, url))[0] for url in urls] == [404, 404, 404, 200]


@pytest.mark.parametrize("revokes_all", [False, True])
async def test_the_link_of_a_rerun_hides_what_it_reuses_from_a_revoked_run(tmp_path: Path, revokes_all: bool) -> None:
    async with create_harness(tmp_path, slots=1).start() as web:
        first = (await web.service.submit(replace(REQUEST, text=WORKFLOW_TEXT.replace("[a, b]", "[a]")))).run
        web.member.runner.finish("build", TaskResult("success", reason="private"))
        web.member.runner.finish("test (a)", TaskResult("failure"))
        await web.node.wait_for_status(first, "failure")
        rerun = (await web.service.rerun(first, RerunRequest(failed=True))).run

        async def read(path: str) -> tuple[int, str]:
            return await fetch(web, f"{web.links.get_url(rerun)}/v1/workflows/{rerun}{path}")

        assert "build begins" in (await read("/logs/build"))[1]
        assert "private" in (await read(""))[1]
        await web.links.revoke(ALL_RUNS if revokes_all else first)
        await web.links.issue(first)
        for path in ("/logs/build", "/lines/build", "/lines/build / x", "/search/build?text=b"):
            assert (await read(path))[0] == 404
        status, document = await read("")
        assert (status, "private" in document) == (200, False)


async def test_a_badge_shows_only_the_status_of_its_branch(tmp_path: Path) -> None:
    async with create_harness(tmp_path, slots=1).start() as web:
        run = await web.push()
        web.member.runner.finish("build", TaskResult("failure"))
        await web.node.wait_for_status(run, "failure")
        await web.push(is_fetched=False)
        await web.push(HIDDEN, "next")
        url = web.links.issue_badge("acme/app", "").url
        status, svg = await fetch(web, url)
        assert (status, "failing" in svg, "acme" in svg + url) == (200, True, False)
        assert "no runs" in (await fetch(web, web.links.issue_badge("app", "next").url))[1]
        rejection = await fetch(web, "/")
        for invalid in (url.replace("=main", "=next"), url.replace(APP.id, HIDDEN.id), url.replace(APP.id, "cc" * 8)):
            assert await fetch(web, invalid) == rejection
        await web.links.revoke(ALL_RUNS)
        assert await fetch(web, url) == rejection


def test_the_command_prints_the_link_to_a_badge(cli: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        Client, "get", lambda _, path, repository, branch: {"run": "", "url": f"{URL}/{repository}/{branch}"}
    )
    assert cli("workflow", "link", "--badge", "app", "--branch", "next").lines == [f"{URL}/app/next"]
    for arguments in ("--badge app RUN", "--badge app --revoke", "--badge app --revoke-all", "RUN --branch next"):
        assert cli("workflow", "link", *arguments.split()).code == 2


async def test_a_flooded_link_does_not_affect_other_links(tmp_path: Path, mock_clock: MockClock) -> None:
    async with create_harness(tmp_path).start() as web:
        url, other = [f"{web.links.get_url(await web.push())}/session" for _ in range(2)]
        statuses = [(await fetch(web, url))[0] for _ in range(160)]
        assert (statuses[:140], statuses[150:]) == ([200] * 140, [429] * 10)
        assert (await web.browser.get(url)).headers["retry-after"] == "20"
        assert (await fetch(web, other))[0] == 200
        mock_clock.jump(1)
        assert (await fetch(web, url))[0] == 200
        mock_clock.autojump_threshold = 0


async def test_responses_use_a_bounded_amount_of_memory_and_time(autojump_clock: MockClock) -> None:
    budget, started = limits.Budget(), list[object]()

    async def send_large(send) -> None:
        await Response(bytes(limits.UNSENT_BYTES_MAX))({"type": "http"}, None, send)

    async def block(argument: object) -> None:
        started.append(argument)
        await trio.sleep_forever()

    async def expect_busy(respond, client: str = "client") -> None:
        with pytest.raises(RequestRejected, match="busy"):
            await budget.respond(client, respond, block)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(budget.respond, "client", send_large, block)
        await wait_all_tasks_blocked()
        await expect_busy(send_large)
        assert len(started) == 1
        nursery.cancel_scope.cancel()
    await budget.respond("client", send_large, AsyncMock())
    async with trio.open_nursery() as nursery:
        for _ in range(limits.BUILDS_MAX):
            nursery.start_soon(expect_busy, block)
        await wait_all_tasks_blocked()
        assert len(started) < 1 + limits.BUILDS_MAX, "one client leaves room for others"
        for number in range(limits.BUILDS_MAX):
            nursery.start_soon(expect_busy, block, str(number))
        await wait_all_tasks_blocked()
        assert len(started) == 1 + limits.BUILDS_MAX


async def download(budget: limits.Budget, client: str, requests: int) -> None:
    """Send a response that is as large as this many requests."""

    async def respond(send) -> None:
        await send({"type": "http.response.start", "headers": []})
        for _ in range(requests):
            await send({"type": "http.response.body", "body": chunk})

    async def discard(_: object) -> None:
        pass

    chunk = bytes(limits.LARGE_BYTES)
    budget.admit(client)
    await budget.respond(client, respond, discard)


async def test_large_responses_count_even_if_the_allowance_is_used_up(mock_clock: MockClock) -> None:
    budget, seconds, size, served = limits.Budget(), 15, 16, 0
    for _ in range(seconds * 10):
        mock_clock.jump(0.1)
        with suppress(RequestRejected):
            await download(budget, "greedy", size)
            served += size
        budget.admit("other")
    assert served <= limits.CLIENT_REQUESTS_PER_S * (limits.BURST_S + seconds) + size


async def test_a_huge_download_locks_nobody_out(mock_clock: MockClock) -> None:
    budget = limits.Budget()
    await download(budget, "client", 1000)
    for client in ("client", "other"):
        budget.admit(client)


async def test_a_dead_link_leads_to_sign_in_and_then_to_the_run(tmp_path: Path) -> None:
    async with WebHarness(tmp_path).start() as web:
        run = await web.push()
        url = web.links.get_url(run)
        await web.links.revoke(run)
        page = await web.browser.get(url, headers={"accept": "text/html"})
        assert page.status_code == 404
        assert f'href="/sign-in?next=/runs/{run}"' in page.text
        await web.sign_in()
        redirect = await web.browser.get(url, headers={"accept": "text/html"})
        assert redirect.headers["location"] == f"/runs/{run}"
