"""Partial snapshots: the subset of a clock that a joining peer needs until it has downloaded the full clock.

A snapshot acts like a pruning horizon at the latest events of the member that created it. It is not signed, so the
receiver trusts that member until it has the full clock, and forwards the snapshot only to other joining peers.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from coterie_protocols.clock.event import AUTHORS_MAX, SEQ_MAX
from coterie_protocols.clock.horizon import Horizon
from coterie_protocols.clock.op_decoding import parse_run_count_untrusted
from coterie_protocols.clock.op_encoding import horizon_to_value
from coterie_protocols.clock.ops import MS_MAX, RUN_COUNTS_MAX, RunId
from coterie_protocols.encoding import Cid, Value, encode_link, event_cid_from_link_untrusted
from coterie_protocols.fields import Fields
from coterie_protocols.identity import PeerId, decode_peer_id_untrusted

RUNS_MAX: Final = 1024
HEADS_MAX: Final = 64


@dataclass(frozen=True, slots=True)
class PartialSnapshot:
    """The position of a partial snapshot in the clock.

    `horizon` has the `seq` of each author's last event, `lamport` is the greatest Lamport time, and `time_ms` is the
    creation time. `run_counts` has the number of omitted runs by repository and workflow file. `retained_runs` are the
    runs whose events are all included. For `permanent_fingerprint`, see `Clock.compute_permanent_fingerprint`.
    """

    horizon: Mapping[PeerId, int]
    lamport: int
    time_ms: int
    permanent_fingerprint: bytes
    heads: tuple[Cid, ...]
    run_counts: tuple[tuple[str, str, int], ...] = ()
    retained_runs: frozenset[RunId] = frozenset()


def snapshot_to_value(snapshot: PartialSnapshot) -> dict[str, Value]:
    """Return the wire representation of a partial snapshot."""
    return {
        "cut": horizon_to_value(snapshot.horizon),
        "lamport": snapshot.lamport,
        "time": snapshot.time_ms,
        "lasting": snapshot.permanent_fingerprint.hex(),
        "heads": [encode_link(head) for head in snapshot.heads],
        "runs": [list(run_count) for run_count in snapshot.run_counts],
        "kept": [*sorted(snapshot.retained_runs)],
    }


def parse_snapshot_untrusted(fields: Fields) -> PartialSnapshot:
    """Parse a partial snapshot. Raise BadMessage if it is malformed."""
    horizon = fields.mapping(
        "cut", AUTHORS_MAX, lambda value: Fields({"seq": value}, fields.context).integer("seq", 1, SEQ_MAX)
    )
    return PartialSnapshot(
        horizon={decode_peer_id_untrusted(peer): seq for peer, seq in horizon.items()},
        lamport=fields.integer("lamport", 1, SEQ_MAX),
        time_ms=fields.integer("time", 0, MS_MAX),
        permanent_fingerprint=fields.hex("lasting", 32),
        heads=fields.items("heads", HEADS_MAX, event_cid_from_link_untrusted),
        run_counts=fields.items("runs", RUN_COUNTS_MAX, parse_run_count_untrusted),
        retained_runs=frozenset(RunId(run) for run in fields.strings("kept", RUNS_MAX)),
    )


def snapshot_to_horizon(snapshot: PartialSnapshot) -> Horizon:
    """Return the horizon below which a partial snapshot omits events.

    Its time is 0, so that no run is cancelled on the grounds that its trigger key may have been pruned.
    """
    run_counts = {(repository, workflow): count for repository, workflow, count in snapshot.run_counts}
    return Horizon(dict(snapshot.horizon), snapshot.lamport, 0, run_counts, snapshot.retained_runs)
