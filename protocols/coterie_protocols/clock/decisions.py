"""The ops that record quorum decisions, and the values that a quorum can decide."""

import hashlib
from collections.abc import Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import Final, Literal, NamedTuple

from coterie_protocols.clock.transitions import Transition
from coterie_protocols.encoding import get_event_digest
from coterie_protocols.names import Cid, PeerId, RunId, Status

VOTERS_MAX: Final = 9
CONFIRMED_EVENTS_MAX: Final = 7
"""These events become parents of the decision, together with the previous decision."""
TASK_KEY_BYTES: Final = 6
EVENT_PREFIX_BYTES: Final = 12
"""Task keys and event prefixes are short, so that the seal of the largest run fits into one event."""
COTERIE_SEQUENCE: Final = ""
"""The name of the sequence of decisions that the whole coterie shares. Every other sequence is named after its run."""

FinalStatus = Literal["success", "failure", "cancelled"]


class Slot(NamedTuple):
    """The position of one decision in a sequence. Positions start at 1."""

    sequence: str
    position: int


class Ballot(NamedTuple):
    """One attempt to decide a slot. `boot_ms` keeps ballots unique even if the proposer has lost its stored state."""

    round: int
    boot_ms: int
    proposer: PeerId


@dataclass(frozen=True, slots=True)
class Result:
    """A task's outcome that is given by its `done` op in the event with the prefix `event`."""

    event: bytes


@dataclass(frozen=True, slots=True)
class Ending:
    """The outcome of a task that has no result. `claim` is the prefix of its last claim, if it was ever claimed."""

    status: Status
    reason: str = ""
    claim: bytes = b""


Outcome = Result | Ending
Outcomes = Mapping[str, Outcome]
"""The outcomes that a decision fixes permanently, by `compute_task_key`."""


@dataclass(frozen=True, slots=True)
class Grant:
    """The permission for one claim to start a protected task. `outcomes` fixes all tasks that the task depends on.

    `groups` are the concurrency groups that the task occupies, and `order` is that of the run (see `Submit.order`).
    Both are repeated here because the last grant of a group outlives its run.
    """

    run: RunId
    task: str
    claim: Cid
    outcomes: Outcomes
    groups: tuple[str, ...]
    order: int
    lease_ms: int


@dataclass(frozen=True, slots=True)
class Abort:
    """The end of a protected task without a result: its holder was lost, or a newer run has already deployed."""

    run: RunId
    task: str
    ending: Ending

    @property
    def outcomes(self) -> Outcomes:
        return {compute_task_key(self.task): self.ending}


@dataclass(frozen=True, slots=True)
class Seal:
    """The final result of a run.

    `cancel` is the prefix of the event that cancelled the run, if any. `invalidation` is set if another run for the
    same trigger was executed instead.
    """

    run: RunId
    status: FinalStatus
    ended_ms: int
    outcomes: Outcomes
    cancel: bytes = b""
    invalidation: str = ""


@dataclass(frozen=True, slots=True)
class VoterChange:
    """The voters of the following decisions, the most senior first.

    A voter that was restored from a backup sets `nonce`, to recognize a decision that was made after the restore.
    """

    voters: tuple[PeerId, ...]
    nonce: str = ""


@dataclass(frozen=True, slots=True)
class Confirmation:
    """The transitions that continue the histories of their subjects. `events` are those that observed them.

    The transitions are repeated here because the last one of a subject outlives those events.
    """

    transitions: tuple[Transition, ...]
    events: tuple[Cid, ...]


RunValue = Grant | Abort | Seal
DecisionValue = RunValue | VoterChange | Confirmation


@dataclass(frozen=True, slots=True)
class Decision:
    """A value that a quorum has accepted. The op is valid if it has their signatures and a voter wrote it.

    `epoch` is the position at which the voters were appointed. `signatures` has one item for each of these voters,
    which is empty if the voter did not sign.
    """

    slot: Slot
    epoch: int
    ballot: Ballot
    value: DecisionValue
    signatures: tuple[bytes, ...]

    @property
    def run(self) -> RunId | None:
        return None if isinstance(self.value, VoterChange | Confirmation) else self.value.run


@dataclass(frozen=True, slots=True)
class SetVoters:
    """An admin's choice of voters. If `named` is false, the coterie returns to the default voters.

    The current voters normally decide to hand over. With `forced_position`, `voters` take over at that position of the
    coterie's sequence without their consent, and also decide all runs that are not final yet.

    With `follows_servers`, the admin has named exactly the servers. An op `is_automatic` if nobody asked for it. Both
    affect only which further ops an admin's machine writes.
    """

    voters: tuple[PeerId, ...]
    named: bool
    forced_position: int = 0
    follows_servers: bool = False
    is_automatic: bool = False


@dataclass(frozen=True, slots=True)
class Discard:
    """The withdrawal of a claim's result because the task's inputs have changed since. The task runs again."""

    run: RunId
    task: str
    claim: Cid


@lru_cache(maxsize=4096)
def compute_task_key(task: str) -> str:
    """Return the short hash that identifies a task in `Outcomes`."""
    return hashlib.sha256(task.encode()).digest()[:TASK_KEY_BYTES].hex()


def get_event_prefix(event: Cid) -> bytes:
    """Return the prefix of an event's hash that identifies it among the events of one task."""
    return get_event_digest(event)[:EVENT_PREFIX_BYTES]
