"""Tests for dead man's switch pings: their content, sender and order."""

from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
import trio

from coterie.features.monitoring.notifications import delivery
from coterie.features.monitoring.notifications.summarizer import ChangeSummarizer
from coterie.features.monitoring.notifications.targets import parse_target
from coterie.features.monitoring.pings.election import PingElection
from coterie.features.monitoring.pings.pinger import QUEUED_PINGS_MAX, Pinger
from coterie.features.monitoring.pings.requests import Ping, build_ping_request
from coterie.features.monitoring.pings.schedules import EVENT_AGE_MS_MAX, ScheduledRunTracker
from coterie.features.monitoring.pings.service import MINUTE_S, PingService
from coterie.system.wall_clock import unix_ms
from coterie_protocols.clock.ops import Note, Rerun, TriggerKey
from coterie_protocols.scheduling.notes import PINGS_TOPIC
from coterie_protocols.stimuli import TaskResult
from protocols.builders import EventBuilder, cancel, claim, done, key, run_of, submit
from support.fake_web_server import Reply, serve_fake_web
from support.peer_harness import PeerHarness
from support.service_harness import ServiceHarness

NIGHTLY = replace(submit(occasion=TriggerKey("nightly", "schedule/0 5 * * */1")), event="schedule")
FAILED = Ping("failure", "acme/app: Nightly.yml", "r1", "it failed\nin this way", 1500)


@pytest.mark.parametrize(
    ("event", "address", "sent"),
    [
        ("start", "https://hc/uuid", "POST https://hc/uuid/start?rid=r1"),
        ("success", "https://hc/uuid/", "POST https://hc/uuid?rid=r1"),
        ("failure", "https://hc/key/{workflow}?create=1", "POST https://hc/key/acme-app-nightly-yml/fail?create=1&rid=r1"),
        ("start", "https://kuma/T?status={status}&msg={message}&ping={ms}", None),
        ("failure", "https://kuma/T?status={status}&msg={message}", "GET https://kuma/T?status=down&msg=it%20failed"),
        ("start", "https://cronitor/p/{workflow}?state={state}&series={rid}", "GET https://cronitor/p/acme-app-nightly-yml?state=run&series=r1"),
    ],
)  # fmt: skip
def test_each_service_gets_its_own_request_format(event, address, sent):
    request = build_ping_request(replace(FAILED, event=event), address)
    assert (None if request is None else f"{request.method} {request.address}") == sent


def test_the_request_body_has_the_full_reason():
    assert build_ping_request(FAILED, "https://hc/uuid").body == b"it failed\nin this way"


def detect_events(history, now_ms=1_000):
    """Return the ping event of each run, or None for a run without one."""
    queries = PeerHarness(history).replica.runs
    runs = ScheduledRunTracker(queries)
    events = [runs.detect_event(run.id, now_ms) for run in queries.all]
    assert [runs.detect_event(run.id, now_ms) for run in queries.all] == [None] * len(events), (
        "each event is detected once"
    )
    return [None if event is None else (event.event, event.workflow, event.ran_by) for event in events]


def test_a_scheduled_run_reports_its_start_end_and_machine():
    history = EventBuilder()
    history.join(2)
    run = run_of(history.write(1, NIGHTLY))
    assert detect_events(history) == [None]
    claimed = history.write(2, claim(run))
    assert detect_events(history) == [("start", "nightly", key(2).peer_id)]
    history.write(2, done(run, claimed, "failure"))
    assert detect_events(history) == [("failure", "nightly", key(2).peer_id)]
    rerun = run_of(history.write(1, replace(NIGHTLY, trigger_key=None, rerun=Rerun(run, 2))))
    history.write(1, done(rerun, history.write(1, claim(rerun))))
    assert detect_events(history)[1] == ("success", "nightly", key(1).peer_id)


def test_unscheduled_cancelled_and_old_runs_send_no_ping():
    history = EventBuilder()
    history.write(1, claim(run_of(history.write(1, submit()))))
    history.write(1, cancel(run_of(history.write(1, NIGHTLY))))
    assert detect_events(history) == [None, None]
    history = EventBuilder()
    history.write(1, claim(run_of(history.write(1, NIGHTLY))))
    assert detect_events(history, now_ms=1_001 + EVENT_AGE_MS_MAX) == [None]


def test_a_long_queued_run_still_reports_its_start():
    history, hour_ms = EventBuilder(), 3_600_000
    history.write(1, claim(run_of(history.write(1, NIGHTLY))), time_ms=hour_ms)
    assert detect_events(history, now_ms=hour_ms) == [("start", "nightly", key(1).peer_id)]


@pytest.mark.slow
async def test_one_member_is_elected_per_address():
    history, one, two = EventBuilder(), key(1).peer_id, key(2).peer_id
    history.join(2)
    history.write(2, Note(PINGS_TOPIC, {f"a/{two}": "1", f"c/{two}": "1"}))
    harness = PeerHarness(history)
    async with harness.start():
        election = PingElection(harness.peer.node)
        assert election.is_elected("b"), "no other member has published the address"
        await election.publish({"a", "b"})
        assert election.is_elected("a", two), "the other member is offline"
        harness.replica.presence.is_alive = lambda peer: peer == two
        assert [election.is_elected("a"), election.is_elected("b")] == [one < two, True]
        assert [election.is_elected("a", ran_by) for ran_by in (one, two)] == [True, False]
        assert [election.is_elected("c"), election.is_elected("c", one)] == [False, False]
        await election.publish({"b"})
        assert set(harness.replica.state.get_notes(PINGS_TOPIC)) == {f"b/{one}", f"a/{two}", f"c/{two}"}


async def test_pings_are_sent_in_order_and_a_failing_service_does_not_block(monkeypatch):
    monkeypatch.setattr(delivery, "RETRY_DELAY_S", 0.0)
    replies, last = [Reply(503), Reply(503), Reply(503)], trio.Event()

    def answer(_):
        if replies:
            return replies.pop()
        last.set()
        return Reply()

    async with serve_fake_web(answer) as web, trio.open_nursery() as nursery:
        pinger = Pinger(parse_target(f"{web.url}/secret"))
        pinger.ping(Ping("start"))
        pinger.ping(Ping("success"))
        for _ in range(2 * QUEUED_PINGS_MAX):
            pinger.ping(Ping("failure"))  # Overflow the queue.
        nursery.start_soon(pinger.run)
        await last.wait()
        nursery.cancel_scope.cancel()
    assert [request.target for request in web.requests[:4]] == ["/secret/start"] * 3 + ["/secret"]


@pytest.fixture
def sent(monkeypatch):
    """A channel that receives each ping as (address, body) instead of the real service."""
    post, sent = trio.open_memory_channel(100)

    async def request(method, address, headers, body):
        await post.send((address.partition("?")[0], body.decode()))

    monkeypatch.setattr("coterie.features.monitoring.pings.pinger.send_request", request)
    return sent


@asynccontextmanager
async def run_ping_service(harness, coterie=None, **schedules):
    """Run a ping service alongside a started peer."""
    targets = {name: parse_target(address) for name, address in schedules.items()}
    summarizer = ChangeSummarizer(harness.service, lambda _: "desk")
    pings = PingService(
        None if coterie is None else parse_target(coterie), targets, harness.peer_harness.peer.node, summarizer
    )
    async with harness.peer_harness.start() as nursery:
        nursery.start_soon(pings.run)
        yield


async def test_the_coterie_is_pinged_each_minute(tmp_path, autojump_clock, sent):
    started_at = trio.current_time()
    async with run_ping_service(ServiceHarness(tmp_path), coterie="https://a"):
        for _ in range(3):
            assert await sent.receive() == ("https://a", "1 of 1 machines are online")
    assert trio.current_time() - started_at == pytest.approx(2 * MINUTE_S)


async def test_an_outage_of_a_repository_stops_the_ping(tmp_path, autojump_clock, sent, monkeypatch):
    outages, started_at = {"acme/app": "Bad credentials"}, trio.current_time()
    monkeypatch.setattr("coterie.features.monitoring.pings.service.find_outages", lambda _: outages)
    async with run_ping_service(ServiceHarness(tmp_path), coterie="https://a"):
        await trio.sleep(2.5 * MINUTE_S)
        with pytest.raises(trio.WouldBlock):
            sent.receive_nowait()
        outages.clear()
        await sent.receive()
    assert trio.current_time() - started_at == pytest.approx(3 * MINUTE_S)


async def test_a_schedule_uses_its_own_address_or_the_wildcard(tmp_path, sent):
    harness = ServiceHarness(tmp_path, slots=2)
    harness.peer_harness.wall_ms = unix_ms()
    async with run_ping_service(harness, nightly="https://a", **{"*": "https://b"}):
        for name, address in (("nightly", "https://a"), ("weekly", "https://b")):
            op = replace(NIGHTLY, trigger_key=TriggerKey(name, "schedule/x/1"), plan=harness.peer_harness.store_blob())
            await harness.peer_harness.peer.node.submit(op)
            assert await sent.receive() == (f"{address}/start", "")
        harness.peer_harness.runner.finish("t", TaskResult("failure", reason="disk full"))
        bodies = dict([await sent.receive(), await sent.receive()])
    assert bodies.keys() == {"https://a/fail", "https://b/fail"}
    assert all("ci.yml failed\n" in text and "job t, on desk: disk full\n" in text for text in bodies.values())
