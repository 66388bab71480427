"""Tests that announcements respect the rate and size limits, inline new events, and send four heartbeats per lease."""

from collections import Counter
from random import Random

import pytest

from coterie_protocols.clock.clock import Clock, EmptyEventReader
from coterie_protocols.clock.event import SEQ_MAX
from coterie_protocols.clock.ops import LABELS_MAX, MS_MAX
from coterie_protocols.encoding import encode
from coterie_protocols.policy import POLICY_BYTES_MAX, Policy, policy_to_value
from coterie_protocols.presence.announcer import HEARTBEATS_PER_LEASE, LABELS_BYTES_MAX, Announcer
from coterie_protocols.presence.presence import HEARTBEAT_TIMEOUT_INTERVALS, Presence, SuspicionTracker
from coterie_protocols.presence.router import Router
from coterie_protocols.scheduling.claims.workers import select_announced_tags
from coterie_protocols.sync.message_encoding import decode_announcement_untrusted, encode_message
from coterie_protocols.sync.messages import (
    ADDRESSES_MAX,
    ANNOUNCED_CLAIMS_MAX,
    ANNOUNCED_ENVELOPES_MAX,
    ANNOUNCED_HEADS_MAX,
    ANNOUNCED_QUOTAS_MAX,
    GOSSIP_BYTES_MAX,
    INLINE_BYTES_MAX,
    MemberUsage,
    OfferAck,
)
from protocols.builders import EventBuilder, key


class MeanRandom(Random):
    """A fake random source that always returns the mean."""

    def uniform(self, a: float, b: float) -> float:
        return (a + b) / 2


def make_router() -> Router:
    return Router(Presence(25.0, SuspicionTracker(1.0, 6.0)))


def make_announcer(rng: Random | None = None) -> Announcer:
    """Create an announcer with round-numbered settings."""
    return Announcer(
        "one", ("linux",), 2, interval_s=0.1, presence_interval_s=10.0, rng=rng or MeanRandom(), router=make_router()
    )


def make_clock(pen: EventBuilder) -> Clock:
    """Return a clock that contains all of the events."""
    clock = Clock(pen.coterie, EmptyEventReader())
    for event in pen.events:
        clock.insert(event)
    return clock


def test_first_announcement_is_due_immediately_and_later_ones_on_demand() -> None:
    subject, clock = make_announcer(), make_clock(EventBuilder())
    assert subject.get_due_time(12.0, claims=0) == float("-inf")
    subject.publish(clock, (), 5.0)
    assert subject.get_due_time(12.0, claims=0) == 15.0
    assert subject.get_due_time(12.0, claims=1) == 8.0
    assert subject.get_due_time(400.0, claims=1) == 15.0
    subject.request_announcement()
    assert subject.get_due_time(12.0, claims=0) == 5.1
    subject.publish(clock, (), 5.1)
    subject.add_event(b"\xaa")
    assert subject.get_due_time(12.0, claims=0) == pytest.approx(5.2)


def test_announcement_contents() -> None:
    pen = EventBuilder()
    for number in range(2, 14):
        pen.join(number)
    clock = make_clock(pen)
    subject = make_announcer()
    subject.start(77)
    subject.addresses = ("/ip4/127.0.0.1/tcp/1",) * 20
    claims = [head.cid for head in clock.heads] * 10
    announcement = subject.publish(clock, claims, 0.0)
    assert (announcement.boot_ms, announcement.number, announcement.name, announcement.labels, announcement.slots) == (
        77,
        1,
        "one",
        ("linux",),
        2,
    )
    assert announcement.claims == tuple(claims[:ANNOUNCED_CLAIMS_MAX])
    assert announcement.heads == tuple(head.cid for head in clock.heads[:ANNOUNCED_HEADS_MAX])
    assert (len(announcement.addresses), announcement.fingerprint, announcement.leaving) == (
        16,
        clock.fingerprint,
        False,
    )
    subject.leaving = True
    assert subject.compose(clock, ()).number == 2
    assert subject.compose(clock, ()).leaving


def test_small_events_are_inlined_once() -> None:
    subject, clock = make_announcer(), make_clock(EventBuilder())
    small, large = b"\xaa" * 100, b"\xaa" * INLINE_BYTES_MAX
    subject.add_event(small)
    subject.add_event(large)
    subject.add_event(small)
    assert subject.publish(clock, (), 0.0).events == (small, small)
    assert subject.publish(clock, (), 1.0).events == ()


def test_rejects_oversized_labels() -> None:
    Announcer("one", ("x" * LABELS_BYTES_MAX,), 1, 0.1, 10.0, MeanRandom(), make_router())
    with pytest.raises(ValueError, match="labels"):
        Announcer("one", ("x" * LABELS_BYTES_MAX, "y"), 1, 0.1, 10.0, MeanRandom(), make_router())


def test_new_address_is_announced_immediately() -> None:
    subject, clock = make_announcer(), make_clock(EventBuilder())
    subject.publish(clock, (), 5.0)
    subject.set_addresses(("/ip4/192.0.2.7/tcp/1",))
    assert subject.get_due_time(12.0, claims=0) == 5.1
    assert subject.publish(clock, (), 5.1).addresses == ("/ip4/192.0.2.7/tcp/1",)


def test_largest_announcement_fits_into_a_gossip_message() -> None:
    pen = EventBuilder()
    for number in range(2, 14):
        pen.join(number, parents=[pen.genesis])
    policy = Policy(repositories=tuple("r" * 250 for _ in range(12)))
    assert POLICY_BYTES_MAX - 100 < len(encode(policy_to_value(policy))) <= POLICY_BYTES_MAX
    labels = ["l" * (LABELS_BYTES_MAX // LABELS_MAX)] * LABELS_MAX
    router = make_router()
    for number in range(ANNOUNCED_ENVELOPES_MAX):
        router.send(key(1).peer_id, OfferAck(MS_MAX, SEQ_MAX, SEQ_MAX - number), gossip=True)
    full = Announcer(
        "n" * 64, labels, 64, interval_s=0.1, presence_interval_s=10.0, rng=MeanRandom(), router=router, policy=policy
    )
    full.addresses = ("a" * 256,) * ADDRESSES_MAX
    usage = MemberUsage(key(1).peer_id, "queued", 2_000, 2_000)
    full.get_reached_quotas = lambda: (usage,) * ANNOUNCED_QUOTAS_MAX
    full.get_worker_tags = lambda: select_announced_tags(frozenset({f"{number:03}", "t" * 20}) for number in range(100))
    announcement = full.publish(make_clock(pen), [pen.genesis.cid] * ANNOUNCED_CLAIMS_MAX, 0.0)
    assert len(encode_message(announcement)) <= GOSSIP_BYTES_MAX


def test_excess_claims_rotate_and_each_gets_four_heartbeats_per_lease() -> None:
    pen = EventBuilder()
    for number in range(2, 152):
        pen.join(number, parents=[pen.genesis])
    claims = [event.cid for event in pen.events][:150]
    subject, clock, now, named = make_announcer(), make_clock(EventBuilder()), 0.0, Counter[str]()
    while now <= 12.0:
        named.update(subject.publish(clock, claims, now).claims)
        now = subject.get_due_time(12.0, len(claims))
    assert set(named) == set(claims)
    assert min(named.values()) >= HEARTBEATS_PER_LEASE


def test_large_coterie_announces_a_longer_interval() -> None:
    subject, clock = make_announcer(), make_clock(EventBuilder())
    assert subject.publish(clock, (), 0.0).every_s == 0
    subject.get_interval_factor = lambda: 2.25
    assert subject.get_due_time(12.0, claims=0) == 10.0
    assert subject.publish(clock, (), 10.0).every_s == 23
    assert (subject.get_due_time(12.0, claims=0), subject.get_due_time(12.0, claims=1)) == (
        32.5,
        13.0,
    )  # lease renewal is unaffected
    subject.schedule_greeting(11.0)
    assert subject.get_due_time(12.0, claims=0) == 16.75


def test_two_consecutive_intervals_stay_below_the_heartbeat_timeout() -> None:
    subject, clock, times = make_announcer(Random(1)), make_clock(EventBuilder()), [0.0]
    for _ in range(1_000):
        subject.publish(clock, (), times[-1])
        times.append(subject.get_due_time(12.0, claims=0))
    assert 9.0 < times[-1] / 1_000 < 11.0
    assert (
        max(after - before for before, after in zip(times, times[2:], strict=False))
        < 10.0 * HEARTBEAT_TIMEOUT_INTERVALS
    )


def test_greetings_are_staggered_in_a_large_coterie() -> None:
    clock, greetings = make_clock(EventBuilder()), list[float]()
    for seed in range(100):
        subject = make_announcer(Random(seed))
        subject.get_interval_factor = lambda: 11.0
        subject.publish(clock, (), 0.0)
        subject.schedule_greeting(50.0)
        greetings.append(subject.get_due_time(12.0, claims=0))
    assert 50.0 <= min(greetings) < 55.0
    assert 75.0 < max(greetings) <= 80.0


def test_plan_is_announced_once_and_only_if_it_fits() -> None:
    announcer, clock = make_announcer(), make_clock(EventBuilder())
    announcer.attach_plan(b"plan")
    assert decode_announcement_untrusted(encode_message(announcer.publish(clock, (), 0.0))).plan == b"plan"
    assert not announcer.publish(clock, (), 1.0).plan
    announcer.add_event(b"event")
    announcer.attach_plan(bytes(GOSSIP_BYTES_MAX))
    announcement = announcer.publish(clock, (), 2.0)
    assert (announcement.events, announcement.plan) == ((b"event",), b"")
