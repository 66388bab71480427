"""Builds partial snapshots of the clock, so that a joining peer can start working regardless of the history's size."""

from collections import Counter
from typing import Final

from coterie_protocols.clock.clock import Clock
from coterie_protocols.clock.event import AUTHORS_MAX
from coterie_protocols.clock.ops import RUN_COUNTS_MAX
from coterie_protocols.clock.partial_snapshot import HEADS_MAX, RUNS_MAX, PartialSnapshot
from coterie_protocols.effects import SendPartialSnapshot
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.members.credentials import Credentials
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.state import State
from coterie_protocols.sync.message_encoding import encode_message
from coterie_protocols.sync.messages import FRAME_BYTES_MAX

EVENTS_MIN: Final = 2_000
"""A clock with fewer events is sent in full, which takes about half a second to process."""
SIZE_RATIO_MIN: Final = 4
"""The minimum ratio of events in the clock to events in the snapshot. Below it, sending only the clock is cheaper."""
ENDED_RUNS: Final = 20
"""The number of recently finished runs that are included for display."""


class PartialSnapshotBuilder:
    def __init__(self, clock: Clock, state: State, credentials: Credentials) -> None:
        self._clock = clock
        self._state = state
        self._credentials = credentials

    def build(self, peer: PeerId, wall_ms: int, *, reply_wanted: bool) -> SendPartialSnapshot | None:
        """Build a partial snapshot for `peer`.

        Return None if sending the full clock is about as cheap, or if the state depends on events that would be
        omitted. If we have only a partial snapshot ourselves, the new snapshot is built from ours, so that peers can
        join while no other member is online.
        """
        clock, horizon = self._clock, {author: tip.seq for author, tip in self._clock.frontier.items()}
        has_full_clock = clock.partial_snapshot is None
        if clock.forks or (has_full_clock and clock.count < EVENTS_MIN):
            return None
        heads, included = clock.heads, self._select_runs()
        if any(run.is_disputed(self._state.authority) for run in included):
            return None
        events = self._select_events(included)
        if has_full_clock and len(events) * SIZE_RATIO_MIN > clock.count:
            return None
        if len(horizon) > AUTHORS_MAX or len(heads) > HEADS_MAX or len(included) > RUNS_MAX:
            return None
        snapshot = PartialSnapshot(
            horizon=horizon,
            lamport=heads[0].lamport,
            time_ms=wall_ms,
            permanent_fingerprint=clock.compute_permanent_fingerprint(horizon),
            heads=tuple(head.cid for head in heads),
            run_counts=self._count_omitted_runs(included),
            retained_runs=frozenset(run.id for run in included),
        )
        if len(encode_message(snapshot)) > FRAME_BYTES_MAX:
            return None
        return SendPartialSnapshot(peer, snapshot, tuple(sorted(events)), reply_wanted)

    def _select_runs(self) -> list[Run]:
        """Select the runs in progress, the originals of reruns in progress, and the most recently finished runs.

        Runs that share a trigger key with a selected run are included too, because the winning run for a key can still
        change.
        """
        authority = self._state.authority
        runs = [run for run in self._state.runs if not self._state.is_archived(run)]
        ended = {
            run.id: run
            for run in runs
            if (run.invalidation or (run.has_ended(authority) and run.is_over(authority)))
            and not run.awaits_seal(authority)
        }
        in_progress = [run for run in runs if run.id not in ended]
        repeated = {
            run.origin.rerun.run for run in in_progress if run.origin is not None and run.origin.rerun is not None
        }
        newest = [run.id for run in ended.values() if not run.invalidation][-ENDED_RUNS:]
        selected = {run.id for run in in_progress}.union(repeated, newest)
        trigger_keys = {run.origin.trigger_key for run in runs if run.id in selected and run.origin is not None} - {
            None
        }
        return [run for run in runs if run.id in selected or (run.origin and run.origin.trigger_key in trigger_keys)]

    def _select_events(self, included: list[Run]) -> set[Cid]:
        """Select the events that are still effective, and the last event of each author."""
        clock = self._clock
        tips = {head.cid for head in clock.heads} | {tip.cid for tip in clock.frontier.values()}
        entries = {cid for author_entries in clock.entries.values() for cid in author_entries}
        retained = clock.permanent_events.keys() | self._state.get_retained_events() | self._credentials.get_witnesses()
        return tips | entries | retained | {cid for run in included for cid in run.get_events()}

    def _count_omitted_runs(self, included: list[Run]) -> tuple[tuple[str, str, int], ...]:
        """Count the runs of each workflow that the snapshot omits."""
        counts, included_ids = Counter(self._clock.horizon.run_counts), {run.id for run in included}
        for run in self._state.runs:
            if run.origin is not None and run.origin.rerun is None and all(run.origin.file):
                counts[run.origin.file] += run.id not in included_ids and not self._state.is_archived(run)
        return tuple((*file, count) for file, count in counts.most_common(RUN_COUNTS_MAX))
