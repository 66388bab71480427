"""Builds valid event histories, with or without forks."""

from collections.abc import Sequence
from functools import cache
from random import Random

from coterie_protocols.clock.event import Event, Tip, create_signed_event
from coterie_protocols.clock.ops import Cancel, Genesis, RunId
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId, SigningKey


@cache
def make_signing_key(number: int) -> SigningKey:
    """Return a deterministic key for author `number`."""
    return SigningKey(number.to_bytes(32, "big"))


def make_genesis(number: int = 1) -> Event:
    """Return a genesis event signed by author `number`."""
    return create_signed_event(
        make_signing_key(number),
        coterie=None,
        seq=1,
        prev=None,
        parents=(),
        lamport=1,
        time_ms=0,
        ops=(Genesis(name="test", nonce=bytes(16)),),
    )


def make_next_event(
    number: int, genesis: Event, prev: Event | None, parents: Sequence[Event], reason: str = ""
) -> Event:
    """Return the event of author `number` that follows `prev`, or the author's first event if `prev` is None.

    Pass different values of `reason` to get different events.
    """
    past = [*parents, *([prev] if prev else [])]
    return create_signed_event(
        make_signing_key(number),
        coterie=genesis.cid,
        seq=prev.header.seq + 1 if prev else 1,
        prev=prev.cid if prev else None,
        parents=tuple(dict.fromkeys(parent.cid for parent in parents)),
        lamport=1 + max(event.header.lamport for event in past),
        time_ms=0,
        ops=(Cancel(RunId("run"), reason),),
    )


def make_history(count: int, authors: int = 3, forks: int = 0, seed: int = 0) -> list[Event]:
    """Return `count` events by `authors` authors in topological order.

    Up to `forks` of the events follow an event other than their author's latest.
    """
    random = Random(seed)
    events = [make_genesis(1)]
    events_by_author: dict[int, list[Event]] = {1: [events[0]]}
    forked = set(random.sample(range(authors + 1, count), forks))
    for index in range(1, count):
        number = random.randint(1, authors)
        log = events_by_author.setdefault(number, [])
        prev = random.choice([None, *log]) if index in forked and log and number != 1 else log[-1] if log else None
        parents = random.sample(events[-4:], min(2, len(events)))
        event = make_next_event(number, events[0], prev, parents, reason=str(index))
        log.append(event)
        events.append(event)
    return events


def compute_frontier(events: Sequence[Event]) -> dict[PeerId, Tip]:
    """Return the frontier of `events`. Like the clock, pick each author's longest branch, then the lowest CID."""
    tips: dict[PeerId, Tip] = {}
    for event in events:
        header = event.header
        tip = tips.get(header.author)
        if tip is None or (-header.seq, header.cid) < (-tip.seq, tip.cid):
            tips[header.author] = Tip(header.seq, header.cid)
    return tips


def get_cids(events: Sequence[Event]) -> list[Cid]:
    return [event.cid for event in events]
