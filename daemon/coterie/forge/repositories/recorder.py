"""Decides which of the changes that a poll found may be recorded now, and records them with their runs.

Two rules keep the recorded changes in the forge's order:

- The cursors are read before the forge. A change is recorded only if its subject's cursors are still the same.
- A replica of the forge can answer with a state that is up to FORGE_LAG_S old. An answer therefore counts only if it
  was requested that long after this machine learned of the subject's last change.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import islice
from math import inf
from typing import Final, NamedTuple

import trio

from coterie.cluster.triggers.automatic_runs import AutomaticSubmitter
from coterie.forge.events.absences import Absences
from coterie.forge.repositories.cursors import CursorSnapshot, CursorStore, SharedCursors, State, group_by_subject
from coterie_protocols.clock.ops import Submit, TriggerKey
from coterie_protocols.clock.submission import ForgeOrder
from coterie_protocols.clock.transitions import SYNCED_KEY, Transition
from coterie_protocols.errors import UserError
from coterie_protocols.scheduling.finality.chains import OutdatedTransition

FORGE_LAG_S: Final = 3.0
"""The bound on the lag of a forge's replicas that the guarantees assume."""
BACKLOG_S_MAX: Final = 5.0
"""How long a poll works through its changes of one kind before it looks for newer ones."""
RECENT_STATES_MAX: Final = 16


class _Change(NamedTuple):
    state: State
    seen_at: float
    was_tried: bool = False


def _get_version(subject: str, states: Mapping[str, State], snapshot: CursorSnapshot) -> object:
    """Return a value that differs whenever a poller has recorded a change of the subject."""
    return states.get(subject), (snapshot.heads or {}).get(subject)


@dataclass(slots=True)
class PollMemory:
    """What this machine remembers about a repository between polls. Times are on trio's clock."""

    known_since: dict[str, tuple[object, float]] = field(default_factory=dict[str, tuple[object, float]])
    """For each subject, its recorded state and a time by which this machine knew that state."""
    unrecorded: dict[str, _Change] = field(default_factory=dict[str, _Change])
    """The changes that earlier polls left behind."""
    absences: Absences = field(default_factory=Absences)
    first_read_ms: dict[str, int] = field(default_factory=dict[str, int])
    """For subjects without cursors, the Unix time at which a poll first asked the forge for them."""
    withdrawn: dict[str, str] = field(default_factory=dict[str, str])
    """For each subject, the last of its runs that a poll found withdrawn."""

    def learn(self, snapshot: CursorSnapshot) -> None:
        now, states, heads = trio.current_time(), group_by_subject(snapshot.values), snapshot.heads or {}
        self.first_read_ms = {subject: ms for subject, ms in self.first_read_ms.items() if subject not in states}
        for subject in (*states, *heads, *self.known_since):
            version = _get_version(subject, states, snapshot)
            if subject not in self.known_since or self.known_since[subject][0] != version:
                self.known_since[subject] = version, now


class ChangeRecorder:
    """One poll of a repository. Create it before reading the forge, whose answers may be `lag_s` old."""

    def __init__(self, submitter: AutomaticSubmitter, store: CursorStore, memory: PollMemory, lag_s: float) -> None:
        self.snapshot = store.take_snapshot()
        self.repeat_at = inf
        """When to poll again for the changes that this poll leaves behind."""
        self.is_outdated = False
        """Whether another member has recorded one of the same changes in the meantime."""
        self.is_incomplete = False
        """Whether the forge has not shown something, which the next poll must therefore ask for again."""
        self.deferred: set[str] = set()
        memory.learn(self.snapshot)
        memory.absences.begin_poll()
        self.read_at = trio.current_time()
        self._submitter, self._store, self._memory, self._lag_s = submitter, store, memory, lag_s
        self._shared = store if isinstance(store, SharedCursors) and self.snapshot.heads is not None else None
        self._states = group_by_subject(self.snapshot.values)
        self._staged: dict[str, State] = {}
        self._earlier = dict(memory.unrecorded)
        self._prioritized: set[str] = set()

    def is_known(self, subject: str) -> bool:
        """Return whether a subject has been recorded, even if it no longer exists."""
        return subject in self._states or self.snapshot.get_current_head(subject) is not None

    def begin_first_read(self, subject: str) -> float:
        """Return the Unix time of the earliest failed attempt to read a subject without cursors, or infinity."""
        earliest_ms = self._memory.first_read_ms.get(subject, inf)
        self._memory.first_read_ms.setdefault(subject, self._submitter.node.now().wall_ms)
        return earliest_ms

    def confirm_absence(self, key: str) -> bool:
        """Record that the forge does not show something, and return whether it counts as deleted by now."""
        is_deleted = self._memory.absences.record(key, self.read_at)
        self.is_incomplete |= not is_deleted
        return is_deleted

    def note_missing_list(self, name: str, *, has_refs: bool) -> None:
        """Record a 404 for a list that the repository offers, and raise UserError if that lasts.

        Gitea hides the lists of an empty repository, which is not a problem.
        """
        self.is_incomplete = True
        if has_refs and self._memory.absences.record(f"list of {name}", self.read_at):
            raise UserError(
                f"the forge responds with 404 for the list of {name}, so they start no runs",
                "check that the credential may read them, and any proxy in front of the forge",
            )

    def note_withdrawal(self, subject: str, run_id: str) -> None:
        """Count the withdrawal of a subject's run as its last change.

        A poller withdraws a run before it records why, so the cursors may not show yet what that poller has read.
        """
        if self._memory.withdrawn.get(subject) != run_id:
            self._memory.withdrawn[subject] = run_id
            self._memory.known_since[subject] = _get_version(subject, self._states, self.snapshot), trio.current_time()

    def may_record(self, subject: str, state: State, *, is_reported: bool = False) -> bool:
        """Return whether `state` is certainly newer than the subject's cursors. If not, ask for another poll.

        `is_reported` means that a webhook has described exactly this change. That is proof unless the subject has had
        the state before, in which case the delivery may be an old one.
        """
        since = self._memory.known_since[subject][1] if subject in self._memory.known_since else -inf
        if self.read_at >= since + self._lag_s or (is_reported and self._is_unprecedented(subject, state)):
            return True
        self.repeat_at = min(self.repeat_at, since + self._lag_s)
        self.deferred.add(subject)
        self._memory.unrecorded.pop(subject, None)  # it has not been tried, so it is still new in the next poll
        return False

    def _is_unprecedented(self, subject: str, state: State) -> bool:
        if self._shared is None or not state:
            return False
        history = self._submitter.node.transitions.iterate_history(self._shared.topic, subject)
        return not any(state.items() <= item.cursors.items() for item in islice(history, RECENT_STATES_MAX))

    def prioritize(self, changes: Mapping[str, State]) -> Iterator[str]:
        """Yield the subjects that have changed since the previous poll first, and stop if the rest takes too long."""

        old = {subject: item for subject, item in self._earlier.items() if item.state == changes.get(subject)}

        def get_rank(subject: str) -> int:
            return 0 if subject not in old else 2 if old[subject].was_tried else 1

        deadline, unrecorded = trio.current_time() + BACKLOG_S_MAX, self._memory.unrecorded
        self._prioritized.update(changes)
        unrecorded |= {
            subject: old.get(subject, _Change(state, trio.current_time())) for subject, state in changes.items()
        }
        for subject in sorted(changes, key=get_rank):
            if trio.current_time() >= deadline and get_rank(subject) < 2:
                self.repeat_at = -inf
                return
            unrecorded[subject] = unrecorded[subject]._replace(was_tried=True)
            yield subject

    def get_detection_time(self, subject: str) -> float:
        """Return when a poll first found the change that `prioritize` has just yielded."""
        return self._memory.unrecorded[subject].seen_at

    async def record(self, subject: str, state: State, runs: Sequence[Submit] = ()) -> bool:
        """Record a subject's new state and the runs that it starts. Raise UserError if a run is refused.

        Return False if another member has changed the subject first. A change without runs is only saved by `finish`.
        """
        if self._shared is None or not runs:
            for op in runs:
                await self._submitter.submit(op)
            self._staged[subject] = state
            return True
        self._staged.pop(subject, None)
        await self._submitter.copy_blobs_of(runs)
        try:
            await self._shared.observe(self.snapshot, {subject: state}, lambda item: self._place(runs, item))
        except OutdatedTransition:
            self.repeat_at, self.is_outdated = -inf, True
            return False
        return True

    def _place(self, runs: Sequence[Submit], transition: Transition) -> list[Submit]:
        """Tie runs to their transition. An event that has happened before, such as a force push, gets a new key."""
        order = ForgeOrder(transition.ref.chain, transition.position, (transition.ref,))

        def make_unique(key: TriggerKey | None) -> TriggerKey | None:
            is_taken = key is not None and self._submitter.node.runs.find_by_trigger(key) is not None
            return replace(key, key=f"{key.key}/{transition.position}") if key and is_taken else key

        return [replace(op, forge_order=order, trigger_key=make_unique(op.trigger_key)) for op in runs]

    async def finish(self, *, has_errors: bool) -> None:
        """Save the remaining changes. Raise UserError on failure."""
        for subject in () if has_errors else self._earlier.keys() - self._prioritized:
            self._memory.unrecorded.pop(subject, None)
        staged = {subject: state for subject, state in self._staged.items() if state != self._states.get(subject, {})}
        current = self._store.take_snapshot()
        try:
            if self._shared is not None:
                old, new = self.snapshot.heads or {}, current.heads or {}
                unchanged = {
                    subject: state for subject, state in staged.items() if old.get(subject) == new.get(subject)
                }
                if unchanged != staged:  # the other member may have recorded an older state than this poll read
                    self.repeat_at = -inf
                await self._shared.observe(self.snapshot, unchanged)
            elif current != self.snapshot:
                self.is_outdated = True
            elif staged:
                changes = {key: "" for subject in staged for key in self._states.get(subject, ())}
                changes |= {key: value for state in staged.values() for key, value in state.items()}
                synced = {} if has_errors else {SYNCED_KEY: str(self._submitter.node.log.lamport)}
                await self._store.update(changes | synced)
        except OutdatedTransition:
            self.repeat_at, self.is_outdated = -inf, True
        finally:
            self._memory.learn(self._store.take_snapshot())
