"""Cursors: the state of a repository up to which its events have been handled.

The cursors map the full name of each allowed ref to its commit. They also have an entry for each `allow` pattern that
has been applied. Commits that already exist when a pattern is first applied trigger nothing, but later ones do. Pull
requests and releases have their own keys.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, Protocol

from coterie.cluster.repository_records import read_notes, update_notes
from coterie.forge.events.pushes import Refs
from coterie.node.interface import Node
from coterie_protocols.clock.ops import NOTES_MAX, Note, Submit
from coterie_protocols.clock.transitions import (
    CURSORS_MAX,
    SYNCED_KEY,
    TRANSITIONS_BYTES_MAX,
    TRANSITIONS_PER_OP_MAX,
    Transition,
    build_transition,
    measure_transition,
    parse_synced,
)
from coterie_protocols.policy import allows_discovered_workflows
from coterie_protocols.scheduling.repositories import NOTE_CHARS_MAX

ALL_REFS: Final = ("*@*",)
"""The `allow` patterns that match every ref."""
PULL_PREFIX: Final = "pull/"
_REF: Final = "refs/"

State = Mapping[str, str]
"""The cursors of one subject. It has none if it does not exist."""
RunBuilder = Callable[[Transition], Sequence[Submit]]


def get_subject(key: str) -> str:
    """Return the ref, pull request, release or counter that a cursor describes."""
    return key.rpartition("/")[0] if key.startswith(PULL_PREFIX) else key


def group_by_subject(cursors: Mapping[str, str]) -> dict[str, dict[str, str]]:
    """Return the state of each subject. SYNCED_KEY belongs to none."""
    states: dict[str, dict[str, str]] = {}
    for key, value in cursors.items():
        if key != SYNCED_KEY:
            states.setdefault(get_subject(key), {})[key] = value
    return states


@dataclass(frozen=True, slots=True)
class CursorSnapshot:
    """The cursors at one moment. `heads` is None unless changes are recorded as transitions."""

    values: Mapping[str, str]
    heads: Mapping[str, Transition] | None = None

    @property
    def synced(self) -> int:
        return parse_synced(self.values)

    def get_current_head(self, subject: str) -> Transition | None:
        """Return a subject's head if it is current."""
        head = (self.heads or {}).get(subject)
        return head if head and head.is_current(self.values) else None


class CursorStore(Protocol):
    """The cursors of one repository."""

    def take_snapshot(self) -> CursorSnapshot: ...

    async def update(self, changes: Mapping[str, str]) -> None:
        """Save cursors durably. An empty value deletes its key. Raise UserError on failure."""
        ...


@dataclass(frozen=True, slots=True)
class SharedCursors:
    """Cursors in the clock, from which any member can continue.

    A subject's cursors are those of its newest transition. The notes of the topic repeat them, and are all there is
    for a subject that was last recorded before release 0.4.0.
    """

    node: Node
    topic: str

    def read(self) -> Mapping[str, str]:
        return self.take_snapshot().values

    def read_ref(self, ref: str) -> str:
        """Return the cursor of one ref, without reading the others."""
        if head := self.node.transitions.get_current_head(self.topic, ref):
            return head.cursors.get(ref, "")
        note = self.node.coterie.get_notes(self.topic).get(ref)
        return note.text if note else ""

    def take_snapshot(self) -> CursorSnapshot:
        transitions = self.node.transitions
        notes = CursorSnapshot(read_notes(self.node, self.topic), transitions.get_heads(self.topic))
        heads = {subject: head for subject in notes.heads or () if (head := notes.get_current_head(subject))}
        values = {key: value for key, value in notes.values.items() if get_subject(key) not in heads}
        values |= {key: value for head in heads.values() for key, value in head.cursors.items() if key != SYNCED_KEY}
        return CursorSnapshot(values, notes.heads)

    async def update(self, changes: Mapping[str, str]) -> None:
        snapshot = self.take_snapshot()
        old = group_by_subject(snapshot.values)
        new = {subject: {**old.get(subject, {}), **state} for subject, state in group_by_subject(changes).items()}
        states = {subject: {key: value for key, value in state.items() if value} for subject, state in new.items()}
        await self.observe(snapshot, {key: state for key, state in states.items() if state != old.get(key, {})})

    async def observe(
        self, snapshot: CursorSnapshot, states: Mapping[str, State], build_runs: RunBuilder = lambda _: ()
    ) -> None:
        """Record the new state of each subject as a transition from its head in `snapshot`.

        Raise OutdatedTransition if one of these heads has changed.
        """
        node, notes = self.node, group_by_subject(read_notes(self.node, self.topic))
        marker, heads = {SYNCED_KEY: str(snapshot.synced)}, snapshot.heads or {}
        transitions = [
            build_transition(self.topic, key, heads.get(key), {**state, **marker}, node.me, node.now().wall_ms)
            for key, state in states.items()
        ]
        for batch in _split(transitions):
            entries = {key: "" for item in batch for key in notes.get(item.subject, ())}
            entries |= {key: value for item in batch for key, value in states[item.subject].items()}
            await node.observe(batch, [op for item in batch for op in build_runs(item)], Note(self.topic, entries))

    async def reset(self) -> None:
        """Delete all cursors, and end the effect of the transitions so far. Raise UserError on failure."""
        notes = dict.fromkeys(read_notes(self.node, self.topic), "")
        await update_notes(self.node, self.topic, notes | {SYNCED_KEY: str(self.node.log.lamport)})


def _split(transitions: Iterable[Transition]) -> Iterator[list[Transition]]:
    """Yield lists that each fit into one event, together with a note that has all of their old and new cursors."""
    batch, size, entries = list[Transition](), 0, 0
    for transition in transitions:
        weight = CURSORS_MAX if transition.subject.startswith(PULL_PREFIX) else 1
        size, entries = size + measure_transition(transition), entries + weight
        if batch and (size > TRANSITIONS_BYTES_MAX or entries > NOTES_MAX or len(batch) == TRANSITIONS_PER_OP_MAX):
            yield batch
            batch, size, entries = [], measure_transition(transition), weight
        batch.append(transition)
    if batch:
        yield batch


def mark_applied(patterns: Iterable[str]) -> dict[str, str]:
    """Return the cursors that make every ref that matches the patterns count as new, unless it has a cursor."""
    return {f"allow:{pattern}"[:NOTE_CHARS_MAX]: "1" for pattern in patterns}


@dataclass(frozen=True, slots=True)
class RefChanges:
    """A repository's allowed refs before and after, and the cursors to save once their events have been handled.

    A ref that is matched only by a new pattern appears in `before` with its current commit.
    """

    before: Refs
    after: Refs
    cursors: Mapping[str, str]


def list_recorded_refs(cursors: Mapping[str, str]) -> Refs:
    """Return the commit of each ref that has a cursor."""
    return {key: commit for key, commit in cursors.items() if key.startswith(_REF)}


def compare_refs(
    cursors: Mapping[str, str], refs: Refs, allowed: Collection[str], repository: str, default: str
) -> RefChanges:
    """Compare the refs that match the `allowed` patterns with the cursors. Refs with overlong names are ignored."""
    seen = list_recorded_refs(cursors)
    applied = [pattern for pattern in allowed if mark_applied([pattern]).keys() <= cursors.keys()]
    after = {
        ref: commit
        for ref, commit in refs.items()
        if len(ref) <= NOTE_CHARS_MAX and allows_discovered_workflows(allowed, repository, ref, default)
    }
    before = {
        ref: seen.get(ref, commit)
        for ref, commit in after.items()
        if ref in seen or not allows_discovered_workflows(applied, repository, ref, default)
    }
    deleted = seen.keys() - refs.keys()
    before |= {ref: seen[ref] for ref in deleted if allows_discovered_workflows(allowed, repository, ref, default)}
    changes = {ref: commit for ref, commit in after.items() if seen.get(ref) != commit}
    changes |= dict.fromkeys(deleted, "") | mark_applied(pattern for pattern in allowed if pattern not in applied)
    return RefChanges(before, after, changes)
