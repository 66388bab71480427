"""The sequence of decisions that the whole coterie shares: changes of voters, and decisions about protected runs.

Decisions are recorded as they arrive and evaluated lazily, so their order of arrival does not matter.
"""

from bisect import insort
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass

from coterie_protocols.clock.decisions import COTERIE_SEQUENCE, Decision, Grant, SetVoters, VoterChange
from coterie_protocols.clock.event import Header
from coterie_protocols.consensus.certificates import DecisionRecord
from coterie_protocols.consensus.paxos import is_quorum
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId
from coterie_protocols.membership.authority import Authority


@dataclass(frozen=True, slots=True)
class Epoch:
    """The voters that were appointed at `position` of the sequence. At position 0, the founder is the only voter."""

    position: int
    voters: tuple[PeerId, ...]
    forced_by: PeerId | None = None
    nonce: str = ""

    def is_viable(self, authority: Authority) -> bool:
        """Return whether enough of the voters are still members to form a quorum."""
        return is_quorum(self.voters, authority.members)


class CoterieSequence:
    """The decisions of the shared sequence and the admins' choices of voters, evaluated against a given authority."""

    def __init__(self) -> None:
        self.founder = PeerId("")
        self._decisions: list[DecisionRecord] = []  # ordered by position
        self._changes: list[DecisionRecord] = []
        self._grants: dict[str, list[DecisionRecord]] = {}  # by concurrency group, ordered by position
        self._choices: list[tuple[Header, SetVoters]] = []
        self._cached: tuple[Authority, tuple[Epoch, ...]] | None = None

    def add_decision(self, record: DecisionRecord) -> None:
        """Record a decision, valid or not. Decisions of other sequences are ignored."""
        if record.op.slot.sequence != COTERIE_SEQUENCE:
            return
        insort(self._decisions, record, key=_get_order)
        if isinstance(record.op.value, VoterChange):
            self._changes.append(record)
            self._cached = None
        elif isinstance(record.op.value, Grant):
            for group in record.op.value.groups:
                insort(self._grants.setdefault(group, []), record, key=_get_order)

    def add_choice(self, header: Header, op: SetVoters) -> None:
        self._choices.append((header, op))
        self._cached = None

    def get_epochs(self, authority: Authority) -> tuple[Epoch, ...]:
        """Return all epochs, oldest first. The last one is current."""
        if self._cached is None or self._cached[0] is not authority:
            self._cached = authority, tuple(self._resolve_epochs(authority))
        return self._cached[1]

    def _resolve_epochs(self, authority: Authority) -> list[Epoch]:
        """Return the epochs in order of position.

        A sole voter that was restored from a backup can decide a slot a second time. Both branches then stay valid,
        because results have become final on each, and the one that has come further continues.
        """
        candidates: list[tuple[Header, Epoch, DecisionRecord | None]] = [
            (header, Epoch(op.forced_position, op.voters, header.author), None)
            for header, op in self._choices
            if op.forced_position and authority.had_role(header, "admin")
        ]
        for change in self._changes:
            value = change.op.value
            assert isinstance(value, VoterChange)
            candidates.append((change.header, Epoch(change.op.slot.position, value.voters, None, value.nonce), change))
        candidates.sort(
            key=lambda item: (
                item[1].position,
                not item[1].forced_by,
                authority.is_after_removal(item[0]),
                item[0].cid,
            )
        )
        epochs = [Epoch(0, (self.founder,))]
        for _, epoch, record in candidates:
            if epoch not in epochs and (record is None or _is_valid(record, epochs, authority)):
                epochs.append(epoch)
        return epochs

    def get_named_voters(self, authority: Authority) -> tuple[PeerId, ...]:
        """Return the voters that an admin named last. Empty if the default applies."""
        newest = next(iter(self.list_choices(authority)), None)
        return newest.voters if newest is not None and newest.named else ()

    def list_choices(self, authority: Authority) -> list[SetVoters]:
        """Return the admins' choices of voters, newest first."""
        choices = (choice for choice in self._choices if authority.had_role(choice[0], "admin"))
        return [op for _, op in sorted(choices, key=lambda choice: (choice[0].lamport, choice[0].cid), reverse=True)]

    def get_epoch_for_run(self, submitted_in: int, authority: Authority) -> Epoch | None:
        """Return the epoch whose voters decide a run that has its own sequence. None if that epoch is not known yet.

        This is the epoch in which the run was submitted, unless an admin has replaced or removed its voters.
        """
        epochs = self.get_epochs(authority)
        start = max([submitted_in, *(epoch.position for epoch in epochs if epoch.forced_by)])
        candidates = [epoch for epoch in epochs if epoch.position >= start]
        return next(
            (epoch for epoch in candidates if epoch.is_viable(authority)), candidates[-1] if candidates else None
        )

    def is_valid(self, record: DecisionRecord, authority: Authority) -> bool:
        """Return whether a quorum of the right voters signed a decision of any sequence."""
        return _is_valid(record, self.get_epochs(authority), authority)

    def get_last_decision(self, authority: Authority) -> DecisionRecord | None:
        return next((record for record in reversed(self._decisions) if self.is_valid(record, authority)), None)

    def get_next_position(self, authority: Authority) -> int:
        last = self.get_last_decision(authority)
        return 1 + max(self.get_epochs(authority)[-1].position, 0 if last is None else last.op.slot.position)

    @property
    def groups(self) -> tuple[str, ...]:
        """The concurrency groups that have grants."""
        return tuple(self._grants)

    def iterate_grants(self, group: str, authority: Authority) -> Iterator[tuple[DecisionRecord, Grant]]:
        """Yield the valid grants of a concurrency group, newest first."""
        for record in reversed(self._grants.get(group, ())):
            if isinstance(record.op.value, Grant) and self.is_valid(record, authority):
                yield record, record.op.value

    def get_permanent_events(self, authority: Authority) -> set[Cid]:
        """Return the events that establish the voters and the next position."""
        last = self.get_last_decision(authority)
        changes = [record for record in self._changes if self.is_valid(record, authority)]
        choices = {header.cid for header, _ in self._choices if authority.had_role(header, "admin")}
        return choices | {record.header.cid for record in (*changes, *([last] if last else []))}

    def prune(self, is_retained: Callable[[Header], bool]) -> None:
        """Drop the decisions whose events are pruned."""
        for records in (self._decisions, self._changes, *self._grants.values()):
            records[:] = [record for record in records if is_retained(record.header)]


def _get_order(record: DecisionRecord) -> tuple[int, Cid]:
    return record.op.slot.position, record.header.cid


def _is_valid(record: DecisionRecord, epochs: Sequence[Epoch], authority: Authority) -> bool:
    op = record.op
    if op.slot.sequence == COTERIE_SEQUENCE:
        # Earlier voters still have their keys. A member can continue an epoch that has ended, because it may have
        # been restored, but never past the voters that an admin has forced.
        later = (epoch for epoch in epochs if op.epoch < epoch.position <= op.slot.position)
        if op.epoch >= op.slot.position or any(
            item.forced_by or (not _begins(op, item) and authority.is_after_removal(record.header)) for item in later
        ):
            return False
    return any(epoch.position == op.epoch and record.is_certified_by(epoch.voters) for epoch in epochs)


def _begins(op: Decision, epoch: Epoch) -> bool:
    return op.slot.position == epoch.position and op.value == VoterChange(epoch.voters, epoch.nonce)
