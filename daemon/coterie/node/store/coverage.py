"""Computes which stored events a peer's frontier covers, in time proportional to the authors, not the history.

A frontier names one event per author. A peer that has an event also has its whole `prev` chain, but may lack the other
branches of a forked author. So an event is covered exactly if it is on the chain of the named event. If the named event
is not stored locally, there are two cases:

- Its `seq` is higher than any stored for that author. The requester is ahead, and all events are treated as covered. If
  it is ahead on another branch, it will send that branch, after which the main rule applies.
- Its `seq` is not higher. The requester is on a branch that is missing locally, or has diverged, and no event is
  treated as covered.

Two peers that pull from each other alternately therefore have the union of their events after three pulls, including
forks and lost tails. Later pulls resend only a forked author's other branches, because a frontier names just one.

Frontiers use abbreviated author IDs. If several authors share an abbreviation, the requester is never assumed to be
ahead of any of them.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass

from coterie_protocols.clock.event import ShortFrontier, ShortTip, hash_author
from coterie_protocols.identity import PeerId


@dataclass(frozen=True, slots=True)
class EventLocation:
    """The location of a stored event: its chain, its position in the table, and its sequence number."""

    chain: int
    position: int
    seq: int


@dataclass(frozen=True, slots=True)
class Chain:
    """A branch of an author's log: the event that it forks from (None if it does not fork), and its last event."""

    author: PeerId
    base: EventLocation | None
    last: EventLocation


def find_covered_positions(
    chains: Mapping[int, Chain], have: ShortFrontier, find: Callable[[ShortTip], EventLocation | None]
) -> dict[int, int]:
    """Return the position of the last covered event in each chain that `have` covers at least in part.

    `find` returns the location of a tip's event.
    """
    ends: dict[int, int] = {}
    chains_by_author: dict[bytes, list[Chain]] = {}
    for chain in chains.values():
        chains_by_author.setdefault(hash_author(chain.author), []).append(chain)
    tip_counts = Counter(tip.author for tip in have)
    for tip in have:
        branches = chains_by_author.get(tip.author, [])
        location = find(tip) if branches else None
        if (
            location is not None
            and location.seq == tip.seq
            and hash_author(chains[location.chain].author) == tip.author
        ):
            _mark_ancestors(chains, location, ends)
        elif tip_counts[tip.author] == 1 and _is_ahead(tip, branches):
            ends.update((chain.last.chain, chain.last.position) for chain in branches)
    return ends


def _is_ahead(tip: ShortTip, branches: Sequence[Chain]) -> bool:
    """Return whether `tip` is ahead of all stored events of its author. False if `branches` has several authors."""
    return len({chain.author for chain in branches}) == 1 and all(chain.last.seq < tip.seq for chain in branches)


def find_uncovered_ranges(chains: Iterable[Chain], ends: Mapping[int, int], after: int) -> list[tuple[int, int]]:
    """Return (chain, position to read after) for each chain that has uncovered events beyond `after`."""
    starts = ((chain.last, max(after, ends.get(chain.last.chain, 0))) for chain in chains)
    return [(last.chain, start) for last, start in starts if last.position > start]


def _mark_ancestors(chains: Mapping[int, Chain], location: EventLocation, ends: dict[int, int]) -> None:
    current: EventLocation | None = location
    while (
        current is not None and ends.get(current.chain, 0) < current.position
    ):  # stop at an event already reached from another tip
        ends[current.chain] = current.position
        current = chains[current.chain].base
