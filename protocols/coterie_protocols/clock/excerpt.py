"""Partial snapshots: the subset of a clock that a joining peer needs until it has downloaded the full clock.

A snapshot acts like a pruning horizon at the latest events of the member that created it. It is not signed, so the
receiver trusts that member until it has the full clock, and forwards the snapshot only to other joining peers.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from coterie_protocols.clock.cut import Cut
from coterie_protocols.clock.event import AUTHORS_MAX, SEQ_MAX
from coterie_protocols.clock.op_reading import numbered_untrusted
from coterie_protocols.clock.op_writing import cut_to_value
from coterie_protocols.clock.ops import FILES_MAX, MS_MAX, RunId
from coterie_protocols.encoding import Cid, Value, event_cid_from_link_untrusted, link
from coterie_protocols.fields import Fields
from coterie_protocols.identity import PeerId, decode_peer_id_untrusted

RUNS_MAX: Final = 1024
HEADS_MAX: Final = 64


@dataclass(frozen=True, slots=True)
class Excerpt:
    """The position of a partial snapshot in the clock.

    `horizon` has the `seq` of each author's last event, `lamport` is the greatest Lamport time, and `time_ms` is the
    creation time. `run_counts` has the number of omitted runs by repository and workflow file. `retained_runs` are the
    runs whose events are all included. For `permanent_fingerprint`, see `Clock.compute_permanent_fingerprint`.
    """

    cut: Mapping[PeerId, int]
    lamport: int
    time_ms: int
    lasting: bytes
    heads: tuple[Cid, ...]
    runs: tuple[tuple[str, str, int], ...] = ()
    kept: frozenset[RunId] = frozenset()


def excerpt_to_value(snapshot: Excerpt) -> dict[str, Value]:
    """Return the wire representation of a partial snapshot."""
    return {
        "cut": cut_to_value(snapshot.cut),
        "lamport": snapshot.lamport,
        "time": snapshot.time_ms,
        "lasting": snapshot.lasting.hex(),
        "heads": [link(head) for head in snapshot.heads],
        "runs": [list(run_count) for run_count in snapshot.runs],
        "kept": [*sorted(snapshot.kept)],
    }


def excerpt_untrusted(fields: Fields) -> Excerpt:
    """Parse a partial snapshot. Raise BadMessage if it is malformed."""
    horizon = fields.mapping(
        "cut", AUTHORS_MAX, lambda value: Fields({"seq": value}, fields.what).integer("seq", 1, SEQ_MAX)
    )
    return Excerpt(
        cut={decode_peer_id_untrusted(peer): seq for peer, seq in horizon.items()},
        lamport=fields.integer("lamport", 1, SEQ_MAX),
        time_ms=fields.integer("time", 0, MS_MAX),
        lasting=fields.hex("lasting", 32),
        heads=fields.items("heads", HEADS_MAX, event_cid_from_link_untrusted),
        runs=fields.items("runs", FILES_MAX, numbered_untrusted),
        kept=frozenset(RunId(run) for run in fields.texts("kept", RUNS_MAX)),
    )


def cut_at(snapshot: Excerpt) -> Cut:
    """Return the horizon below which a partial snapshot omits events.

    Its time is 0, so that no run is cancelled on the grounds that its trigger key may have been pruned.
    """
    run_counts = {(repository, workflow): count for repository, workflow, count in snapshot.runs}
    return Cut(dict(snapshot.cut), snapshot.lamport, 0, run_counts, snapshot.kept)
