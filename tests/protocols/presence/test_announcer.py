"""Announcements stay within the budget, with news inline and four signs of life to a lease."""

from collections import Counter
from dataclasses import replace
from random import Random

import pytest

from coterie_protocols.clock.clock import Clock, EmptyEventReader
from coterie_protocols.clock.ops import LABELS_MAX
from coterie_protocols.encoding import encode
from coterie_protocols.policy import POLICY_BYTES_MAX, Policy, policy_to_value
from coterie_protocols.presence.announcer import HEARTBEATS_PER_LEASE, LABELS_BYTES_MAX, Announcer
from coterie_protocols.presence.presence import HEARTBEAT_TIMEOUT_INTERVALS
from coterie_protocols.scheduling.workers import select_announced_tags
from coterie_protocols.sync.message_encoding import encode_message
from coterie_protocols.sync.messages import (
    ADDRESSES_MAX,
    ANNOUNCED_CLAIMS_MAX,
    ANNOUNCED_HEADS_MAX,
    ANNOUNCED_QUOTAS_MAX,
    GOSSIP_BYTES_MAX,
    INLINE_BYTES_MAX,
    MemberUsage,
)
from protocols.building import Pen, key


class Middling(Random):
    """The mean of what chance may bring."""

    def uniform(self, a: float, b: float) -> float:
        return (a + b) / 2


def announcer(chance: Random | None = None) -> Announcer:
    """Makes an announcer with round numbers."""
    return Announcer("one", ("linux",), 2, interval_s=0.1, presence_interval_s=10.0, rng=chance or Middling())


def clock_of(pen: Pen) -> Clock:
    """A clock that knows all of it."""
    clock = Clock(pen.coterie, EmptyEventReader())
    for event in pen.events:
        clock.insert(event)
    return clock


def test_the_first_is_due_at_once_and_the_next_by_need() -> None:
    one, clock = announcer(), clock_of(Pen())
    assert one.get_due_time(12.0, claims=0) == float("-inf")
    one.publish(clock, (), 5.0)
    assert one.get_due_time(12.0, claims=0) == 15.0
    assert one.get_due_time(12.0, claims=1) == 8.0
    assert one.get_due_time(400.0, claims=1) == 15.0
    one.request_announcement()
    assert one.get_due_time(12.0, claims=0) == 5.1
    one.publish(clock, (), 5.1)
    one.add_event(b"\xaa")
    assert one.get_due_time(12.0, claims=0) == pytest.approx(5.2)


def test_what_is_said() -> None:
    pen = Pen()
    for number in range(2, 14):
        pen.join(number)
    clock = clock_of(pen)
    one = announcer()
    one.start(77)
    one.addresses = ("/ip4/127.0.0.1/tcp/1",) * 20
    claims = [head.cid for head in clock.heads] * 10
    said = one.publish(clock, claims, 0.0)
    assert (said.boot_ms, said.number, said.name, said.labels, said.slots) == (77, 1, "one", ("linux",), 2)
    assert said.claims == tuple(claims[:ANNOUNCED_CLAIMS_MAX])
    assert said.heads == tuple(head.cid for head in clock.heads[:ANNOUNCED_HEADS_MAX])
    assert (len(said.addresses), said.fingerprint, said.leaving) == (16, clock.fingerprint, False)
    one.leaving = True
    assert one.compose(clock, ()).number == 2
    assert one.compose(clock, ()).leaving


def test_news_are_told_once_and_while_they_are_small() -> None:
    one, clock = announcer(), clock_of(Pen())
    small, large = b"\xaa" * 100, b"\xaa" * INLINE_BYTES_MAX
    one.add_event(small)
    one.add_event(large)
    one.add_event(small)
    assert one.publish(clock, (), 0.0).events == (small, small)
    assert one.publish(clock, (), 1.0).events == ()


def test_labels_have_room_or_are_refused() -> None:
    Announcer("one", ("x" * LABELS_BYTES_MAX,), 1, 0.1, 10.0, Middling())
    with pytest.raises(ValueError, match="labels"):
        Announcer("one", ("x" * LABELS_BYTES_MAX, "y"), 1, 0.1, 10.0, Middling())


def test_a_new_address_is_told_at_once() -> None:
    one, clock = announcer(), clock_of(Pen())
    one.publish(clock, (), 5.0)
    one.set_addresses(("/ip4/192.0.2.7/tcp/1",))
    assert one.get_due_time(12.0, claims=0) == 5.1
    assert one.publish(clock, (), 5.1).addresses == ("/ip4/192.0.2.7/tcp/1",)


def test_an_announcement_has_room_for_all_that_a_peer_can_say() -> None:
    pen = Pen()
    for number in range(2, 14):
        pen.join(number, parents=[pen.genesis])
    policy = Policy(repositories=tuple("r" * 250 for _ in range(12)))
    assert POLICY_BYTES_MAX - 100 < len(encode(policy_to_value(policy))) <= POLICY_BYTES_MAX
    labels = ["l" * (LABELS_BYTES_MAX // LABELS_MAX)] * LABELS_MAX
    full = Announcer("n" * 64, labels, 64, interval_s=0.1, presence_interval_s=10.0, rng=Middling(), policy=policy)
    full.addresses = ("a" * 256,) * ADDRESSES_MAX
    told = full.publish(clock_of(pen), [pen.genesis.cid] * ANNOUNCED_CLAIMS_MAX, 0.0)
    most = MemberUsage(key(1).peer_id, "queued", 2_000, 2_000)
    free, busy = select_announced_tags(frozenset({f"{number:03}", "t" * 20}) for number in range(100))
    told = replace(told, reached_quotas=(most,) * ANNOUNCED_QUOTAS_MAX, workers=free, busy_workers=busy)
    assert len(encode_message(told)) <= GOSSIP_BYTES_MAX


def test_more_claims_than_there_is_room_for_are_named_in_turn_and_each_four_times_in_a_lease() -> None:
    pen = Pen()
    for number in range(2, 152):
        pen.join(number, parents=[pen.genesis])
    claims = [event.cid for event in pen.events][:150]
    one, clock, now, named = announcer(), clock_of(Pen()), 0.0, Counter[str]()
    while now <= 12.0:
        named.update(one.publish(clock, claims, now).claims)
        now = one.get_due_time(12.0, len(claims))
    assert set(named) == set(claims)
    assert min(named.values()) >= HEARTBEATS_PER_LEASE


def test_in_a_crowd_the_next_one_is_due_later_and_says_so() -> None:
    one, clock = announcer(), clock_of(Pen())
    assert one.publish(clock, (), 0.0).every_s == 0
    one.get_interval_factor = lambda: 2.25
    assert one.get_due_time(12.0, claims=0) == 10.0
    assert one.publish(clock, (), 10.0).every_s == 23
    assert (one.get_due_time(12.0, claims=0), one.get_due_time(12.0, claims=1)) == (
        32.5,
        13.0,
    )  # leases are renewed as ever
    one.schedule_greeting(11.0)
    assert one.get_due_time(12.0, claims=0) == 16.75


def test_two_long_waits_are_no_silence() -> None:
    one, clock, times = announcer(Random(1)), clock_of(Pen()), [0.0]
    for _ in range(1_000):
        one.publish(clock, (), times[-1])
        times.append(one.get_due_time(12.0, claims=0))
    assert 9.0 < times[-1] / 1_000 < 11.0
    assert (
        max(after - before for before, after in zip(times, times[2:], strict=False))
        < 10.0 * HEARTBEAT_TIMEOUT_INTERVALS
    )


def test_a_crowd_greets_a_newcomer_one_after_the_other() -> None:
    clock, greetings = clock_of(Pen()), list[float]()
    for seed in range(100):
        one = announcer(Random(seed))
        one.get_interval_factor = lambda: 11.0
        one.publish(clock, (), 0.0)
        one.schedule_greeting(50.0)
        greetings.append(one.get_due_time(12.0, claims=0))
    assert 50.0 <= min(greetings) < 55.0
    assert 75.0 < max(greetings) <= 80.0
