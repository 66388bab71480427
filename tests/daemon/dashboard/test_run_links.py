"""Tests that a run link shows one run, read-only, until it is revoked."""

from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import pytest
import trio
from trio.testing import MockClock, lockstep_stream_pair

from coterie.cluster.requests import RerunRequest
from coterie.cluster.runs.links import RunLinks
from coterie.dashboard import run_link_server
from coterie.dashboard.run_link_server import RunLinkServer
from coterie.monitoring.notifications.summarizer import ChangeSummarizer, RunDetails
from coterie.runner.service.http import HttpRequest, Response, serve_connection
from coterie_protocols.clock.ops import Note
from coterie_protocols.errors import NotAllowed, UserError
from coterie_protocols.scheduling.notes import ALL_RUNS, LINK_URLS_TOPIC
from coterie_protocols.stimuli import TaskResult
from coterie_protocols.workflow.run_metadata import RunMetadata
from protocols.builders import EventBuilder, key
from support.service_harness import REQUEST, WORKFLOW_TEXT, ServiceHarness, make_two_member_harness

URL = "https://ci.example.org/coterie"


async def iter_nothing() -> AsyncIterator[bytes]:
    for chunk in list[bytes]():
        yield chunk


def create_server(harness: ServiceHarness) -> RunLinkServer:
    peer = harness.peer_harness
    links = RunLinks(peer.peer, peer.key, URL)
    details = RunDetails(peer.replica.runs, harness.blobs, peer.blob_fetcher, links.get_url)
    return RunLinkServer("", links, harness.service, ChangeSummarizer(harness.service, str, details))


async def send(server: RunLinkServer, url: str, method: str = "GET") -> Response:
    return await server.handle_request(HttpRequest(method, url.removeprefix(URL), {}, {}, iter_nothing()))


async def fetch(harness: ServiceHarness, url: str, method: str = "GET") -> tuple[int, str]:
    """Request a URL from a new server, which shares only the clock with the issuer of the link."""
    response = await send(create_server(harness), url, method)
    assert "default-src 'none'" in response.headers["content-security-policy"]
    assert isinstance(response.body, bytes)
    return response.status, response.body.decode()


async def test_a_run_link_shows_the_failure_and_log_as_text(tmp_path: Path) -> None:
    harness = ServiceHarness(tmp_path)
    peer = harness.peer_harness
    async with peer.start():
        git = RunMetadata(sha="a" * 40, actor="<b>bert", origin="git.example.org/acme/app")
        run = (await harness.service.submit(replace(REQUEST, text=f"run-name: <i>\n{WORKFLOW_TEXT}", git=git))).run
        peer.runner.finish("build", TaskResult("failure", reason="<script>"))
        await harness.wait_for_status(run, "failure")
        url = RunLinks(peer.peer, peer.key, URL).get_url(run)
        status, page = await fetch(harness, url)
        assert status == 200
        assert "git.example.org/acme/app, commit aaaaaaaaaaaa by &lt;b&gt;bert" in page
        assert ("&lt;script&gt;" in page, "<script>" in page, "<i>" in page) == (True, False, False)
        assert "build begins" in (await fetch(harness, f"{url}/0"))[1]
        assert (await fetch(harness, f"{url}/9"))[0] == 404


async def test_a_run_link_grants_read_access_to_only_its_run(tmp_path: Path, autojump_clock: MockClock) -> None:
    _, harness = make_two_member_harness(tmp_path)
    peer = harness.peer_harness
    async with peer.start():
        run, other = [(await harness.service.submit(REQUEST)).run for _ in range(2)]
        url = RunLinks(peer.peer, key(2), URL).get_url(run)
        assert (await fetch(harness, url))[0] == 200
        rejection = await fetch(harness, url, "POST")
        assert rejection[0] == 404
        from_non_member = RunLinks(peer.peer, key(9), URL).get_url(run)
        assert await fetch(harness, RunLinks(peer.peer, key(2), URL).get_url(run[:-1])) == rejection
        for invalid in (url.replace(run, other), url.replace(run, run[:12]), url[:-4], from_non_member, "/v1/status"):
            assert await fetch(harness, invalid) == rejection


@pytest.mark.parametrize(("text", "expected"), [(URL, URL), (f"{URL}> @team <", ""), ("javascript:alert(1)", "")])
async def test_a_published_url_is_used_only_if_it_is_a_web_address(tmp_path: Path, text: str, expected: str) -> None:
    history = EventBuilder()
    history.join(2)
    history.write(2, Note(LINK_URLS_TOPIC, {key(2).peer_id: text}))
    peer = ServiceHarness(tmp_path, history, 1).peer_harness
    assert RunLinks(peer.peer, peer.key).get_base_url() == expected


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
        links = RunLinks(peer.peer, peer.key)
        assert links.get_url("run").startswith(URL)
        await links.revoke("run")
        with pytest.raises(NotAllowed, match="only an admin"):
            await links.issue("run")
        with pytest.raises(NotAllowed, match="only an admin"):
            await links.revoke(ALL_RUNS)
        assert links.get_url("run") == ""


async def test_a_revoked_run_link_never_works_again(tmp_path: Path, autojump_clock: MockClock) -> None:
    harness = ServiceHarness(tmp_path, slots=0)
    peer = harness.peer_harness
    async with peer.start():
        run, other = [(await harness.service.submit(REQUEST)).run for _ in range(2)]
        with pytest.raises(UserError, match="no machine serves run links"):
            await RunLinks(peer.peer, peer.key).issue(run)
        links = RunLinks(peer.peer, peer.key, URL)
        first, unrelated = links.get_url(run), links.get_url(other)
        await links.revoke(run)
        assert links.get_url(run) == ""
        second = (await links.issue(run)).url
        assert [(await fetch(harness, url))[0] for url in (first, second, unrelated)] == [404, 200, 200]
        await links.revoke(ALL_RUNS)
        urls = (first, second, unrelated, links.get_url(other))
        assert [(await fetch(harness, url))[0] for url in urls] == [404, 404, 404, 200]


@pytest.mark.parametrize("revokes_all", [False, True])
async def test_the_link_of_a_rerun_hides_what_it_reuses_from_a_revoked_run(tmp_path: Path, revokes_all: bool) -> None:
    harness = ServiceHarness(tmp_path)
    peer, text = harness.peer_harness, WORKFLOW_TEXT.replace("[a, b]", "[a]")
    async with peer.start():
        links, first = (
            RunLinks(peer.peer, peer.key, URL),
            (await harness.service.submit(replace(REQUEST, text=text))).run,
        )
        peer.runner.finish("build", TaskResult("success", reason="private"))
        peer.runner.finish("test (a)", TaskResult("failure"))
        await harness.wait_for_status(first, "failure")
        rerun = (await harness.service.rerun(first, RerunRequest(failed=True))).run
        assert "build begins" in (await fetch(harness, f"{links.get_url(rerun)}/0"))[1]
        await links.revoke(ALL_RUNS if revokes_all else first)
        await links.issue(first)
        assert (await fetch(harness, f"{links.get_url(rerun)}/0"))[0] == 404
        status, page = await fetch(harness, links.get_url(rerun))
        assert (status, "private" in page) == (200, False)


async def test_a_flooded_link_does_not_affect_other_links(tmp_path: Path, mock_clock: MockClock) -> None:
    harness = ServiceHarness(tmp_path, slots=0)
    async with harness.peer_harness.start():
        server = create_server(harness)
        url, other = [server.links.get_url((await harness.service.submit(REQUEST)).run) for _ in range(2)]
        assert [(await send(server, url)).status for _ in range(40)] == [200] * 30 + [429] * 10
        assert (await send(server, other)).status == 200
        mock_clock.jump(1)
        assert (await send(server, url)).status == 200
        mock_clock.autojump_threshold = 0


async def test_unread_responses_use_a_bounded_amount_of_memory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    harness = ServiceHarness(tmp_path, slots=0)
    async with harness.peer_harness.start():
        server = create_server(harness)
        url = server.links.get_url((await harness.service.submit(REQUEST)).run)
        size = len((await send(server, url)).body)
        monkeypatch.setattr(run_link_server, "LARGE_BYTES", size - 1)
        monkeypatch.setattr(run_link_server, "UNSENT_BYTES_MAX", size)
        client, stream = lockstep_stream_pair()
        async with trio.open_nursery() as nursery, client:
            nursery.start_soon(serve_connection, stream, server.handle_request)
            await client.send_all(f"GET {url} HTTP/1.1\r\nHost: ci\r\n\r\n".encode())
            await client.receive_some(1)
            assert (await send(server, url)).status == 503
        assert (await send(server, url)).status == 200
