"""Dead man's pings: what is sent, by whom, and in which order."""

from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
import trio

from coterie.monitoring.notifications import delivery
from coterie.monitoring.notifications.summarizer import ChangeSummarizer
from coterie.monitoring.notifications.targets import parse_target
from coterie.monitoring.pings.election import TOPIC, PingElection
from coterie.monitoring.pings.pinger import QUEUED_PINGS_MAX, Pinger
from coterie.monitoring.pings.requests import Ping, build_ping_request
from coterie.monitoring.pings.schedules import EVENT_AGE_MS_MAX, ScheduledRunTracker
from coterie.monitoring.pings.service import MINUTE_S, PingService
from coterie.system.wall_clock import unix_ms
from coterie_protocols.clock.ops import Rerun, TriggerKey
from coterie_protocols.stimuli import TaskResult
from protocols.building import Pen, cancel, claim, done, key, run_of, submit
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
def test_services_get_the_form_that_they_know(event, address, sent):
    request = build_ping_request(replace(FAILED, event=event), address)
    assert (None if request is None else f"{request.method} {request.address}") == sent


def test_a_service_that_keeps_texts_gets_the_whole_reason():
    assert build_ping_request(FAILED, "https://hc/uuid").body == b"it failed\nin this way"


def signs(pen, now_ms=1_000):
    """Lists the ping that each run gives rise to."""
    queries = PeerHarness(pen).replica.runs
    runs = ScheduledRunTracker(queries)
    found = [runs.detect_event(run.id, now_ms) for run in queries.all]
    assert [runs.detect_event(run.id, now_ms) for run in queries.all] == [None] * len(found), "each sign is told once"
    return [None if sign is None else (sign.event, sign.workflow, sign.ran_by) for sign in found]


def test_a_scheduled_run_says_that_it_starts_and_ends_by_whom_it_ran():
    pen = Pen()
    pen.join(2)
    run = run_of(pen.write(1, NIGHTLY))
    assert signs(pen) == [None]
    claimed = pen.write(2, claim(run))
    assert signs(pen) == [("start", "nightly", key(2).peer_id)]
    pen.write(2, done(run, claimed, "failure"))
    assert signs(pen) == [("failure", "nightly", key(2).peer_id)]
    again = run_of(pen.write(1, replace(NIGHTLY, trigger_key=None, rerun=Rerun(run, 2))))
    pen.write(1, done(again, pen.write(1, claim(again))))
    assert signs(pen)[1] == ("success", "nightly", key(1).peer_id)


def test_other_runs_cancelled_ones_and_old_ones_say_nothing():
    pen = Pen()
    pen.write(1, claim(run_of(pen.write(1, submit()))))
    pen.write(1, cancel(run_of(pen.write(1, NIGHTLY))))
    assert signs(pen) == [None, None]
    pen = Pen()
    pen.write(1, claim(run_of(pen.write(1, NIGHTLY))))
    assert signs(pen, now_ms=1_001 + EVENT_AGE_MS_MAX) == [None]


def test_a_run_that_waited_long_for_a_machine_says_that_it_starts():
    pen, hour_ms = Pen(), 3_600_000
    pen.write(1, claim(run_of(pen.write(1, NIGHTLY))), time_ms=hour_ms)
    assert signs(pen, now_ms=hour_ms) == [("start", "nightly", key(1).peer_id)]


async def test_of_those_with_the_same_address_one_pings():
    pen, one, two = Pen(), key(1).peer_id, key(2).peer_id
    pen.join(2)
    home = PeerHarness(pen)
    async with home.start():
        sharing = PingElection(home.peer)
        assert sharing.is_elected("a"), "nobody else is known to have it"
        await sharing.publish({"a", "b"})
        await home.peer.write_notes(TOPIC, {f"a/{two}": "1", f"c/{two}": "1"})
        assert sharing.is_elected("a", two), "the other one is away"
        home.replica.presence.is_alive = lambda peer: peer == two
        assert [sharing.is_elected("a"), sharing.is_elected("b")] == [one < two, True]
        assert [sharing.is_elected("a", ran_by) for ran_by in (one, two)] == [True, False]
        assert [sharing.is_elected("c"), sharing.is_elected("c", one)] == [False, False]
        await sharing.publish({"b"})
        assert set(home.replica.state.get_notes(TOPIC)) == {f"b/{one}", f"a/{two}", f"c/{two}"}


async def test_pings_go_out_in_their_order_and_a_deaf_service_holds_up_nobody(monkeypatch):
    monkeypatch.setattr(delivery, "RETRY_DELAY_S", 0.0)
    answers, last = [Reply(503), Reply(503), Reply(503)], trio.Event()

    def answer(_):
        if answers:
            return answers.pop()
        last.set()
        return Reply()

    async with serve_fake_web(answer) as web, trio.open_nursery() as nursery:
        pinger = Pinger(parse_target(f"{web.url}/secret"))
        pinger.ping(Ping("start"))
        pinger.ping(Ping("success"))
        for _ in range(2 * QUEUED_PINGS_MAX):
            pinger.ping(Ping("failure"))  # more than there is room for
        nursery.start_soon(pinger.run)
        await last.wait()
        nursery.cancel_scope.cancel()
    assert [asked.target for asked in web.requests[:4]] == ["/secret/start"] * 3 + ["/secret"]


@pytest.fixture
def sent(monkeypatch):
    """The pings, as (address, message), in place of their service."""
    post, sent = trio.open_memory_channel(100)

    async def request(method, address, headers, body):
        await post.send((address.partition("?")[0], body.decode()))

    monkeypatch.setattr("coterie.monitoring.pings.pinger.send_request", request)
    return sent


@asynccontextmanager
async def pinging(house, coterie=None, **schedules):
    """A daemon that pings."""
    targets = {name: parse_target(address) for name, address in schedules.items()}
    explainer = ChangeSummarizer(house.service, lambda _: "desk")
    pings = PingService(None if coterie is None else parse_target(coterie), targets, house.peer_harness.peer, explainer)
    async with house.peer_harness.start() as nursery:
        nursery.start_soon(pings.run)
        yield


async def test_the_coterie_is_pinged_each_minute(tmp_path, autojump_clock, sent):
    began = trio.current_time()
    async with pinging(ServiceHarness(tmp_path), coterie="https://a"):
        for _ in range(3):
            assert await sent.receive() == ("https://a", "1 of 1 machines are here")
    assert trio.current_time() - began == pytest.approx(2 * MINUTE_S)


async def test_a_schedule_has_its_own_address_or_that_of_all_others(tmp_path, sent):
    house = ServiceHarness(tmp_path, slots=2)
    house.peer_harness.wall_ms = unix_ms()
    async with pinging(house, nightly="https://a", **{"*": "https://b"}):
        for name, address in (("nightly", "https://a"), ("weekly", "https://b")):
            op = replace(NIGHTLY, trigger_key=TriggerKey(name, "schedule/x/1"), plan=house.peer_harness.store_blob())
            await house.peer_harness.peer.submit(op)
            assert await sent.receive() == (f"{address}/start", "")
        house.peer_harness.runner.finish("t", TaskResult("failure", reason="no room"))
        told = dict([await sent.receive(), await sent.receive()])
    assert told.keys() == {"https://a/fail", "https://b/fail"}
    assert all("ci.yml failed\n" in text and "job t, on desk: no room\n" in text for text in told.values())
