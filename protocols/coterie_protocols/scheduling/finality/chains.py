"""The transitions of each ref, pull request and release, and which of them count.

Theory of operation
-------------------
A poller reads the *head* of a subject's chain, then the forge, and then records a transition whose parent is that
head, together with its runs. However long it pauses in between, what it saw is no older than the parent. Pollers that
act on the same head produce siblings.

The voters confirm only a child of the *tip*, which is the last confirmed transition. The confirmed transitions
therefore follow the forge's order and contain each change once. A transition is in one of these states:

- confirmed: a valid decision lists it.
- pending: it descends from the tip. Pollers continue from the newest one, so that they need no quorum.
- unobserved: a run names it and it could become pending, but its `observe` op has not arrived.
- lost: a sibling of it or of an ancestor is confirmed. Its runs are duplicates. If the forge is still in the state that
  it described, the next poll records that state again, after the tip.

Confirmed and lost are permanent, unless voters are forced or the only voter is restored.
"""

from bisect import insort
from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Literal, NamedTuple

from coterie_protocols.clock.decisions import CONFIRMED_EVENTS_MAX, COTERIE_SEQUENCE, Confirmation
from coterie_protocols.clock.event import Header
from coterie_protocols.clock.ops import MS_MAX, RunId
from coterie_protocols.clock.submission import TransitionRef
from coterie_protocols.clock.transitions import (
    TRANSITIONS_BYTES_MAX,
    TRANSITIONS_PER_OP_MAX,
    Observe,
    Transition,
    derive_chain_id,
    measure_transition,
)
from coterie_protocols.consensus.certificates import DecisionRecord
from coterie_protocols.consensus.sequence import CoterieSequence
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import TryLater
from coterie_protocols.membership.authority import Authority
from coterie_protocols.scheduling.notes import is_note_authorized

TransitionState = Literal["confirmed", "pending", "unobserved", "lost"]
GetAwaited = Callable[[RunId], Sequence[TransitionRef]]
"""Returns the transitions that a run names, ending with its own."""


class OutdatedTransition(TryLater):
    """The head of a chain has changed since the poller read it."""


class Link(NamedTuple):
    """A transition and the event that observed or confirmed it."""

    transition: Transition
    header: Header


@dataclass(slots=True)
class _Chain:
    children: dict[str, list[Link]] = field(default_factory=dict[str, list[Link]])
    """The observed transitions, by the ID of their parent."""
    decided: list[tuple[DecisionRecord, Transition]] = field(default_factory=list[tuple[DecisionRecord, Transition]])
    """The transitions that decisions list, valid or not, oldest first."""


class ChainIndex:
    """All chains by ID, evaluated lazily against a given authority so that the order of arrival does not matter."""

    def __init__(self, sequence: CoterieSequence) -> None:
        self._sequence = sequence
        self._chains: dict[str, _Chain] = {}
        self._subjects: dict[str, dict[str, str]] = {}  # topic -> subject -> chain
        self._unsettled: dict[str, None] = {}  # the chains that may have pending transitions, newest last
        self._waiting: dict[str, set[RunId]] = {}
        self.revision = 0
        """A number that increases whenever there may be something new to confirm."""

    # -- changes --------------------------------------------------------------------------------------------------

    def add_observation(self, header: Header, op: Observe) -> set[str]:
        """Record an op, authorized or not, and return the chains that it changes."""
        for transition in op.transitions:
            self._touch(transition).children.setdefault(transition.parent, []).append(Link(transition, header))
        return {transition.ref.chain for transition in op.transitions}

    def add_decision(self, record: DecisionRecord) -> set[str]:
        """Record a decision of any kind, valid or not, and return the chains that it changes."""
        value = record.op.value
        if not isinstance(value, Confirmation) or record.op.slot.sequence != COTERIE_SEQUENCE:
            return set()
        for transition in value.transitions:
            insort(self._touch(transition).decided, (record, transition), key=_get_decision_order)
        return {transition.ref.chain for transition in value.transitions}

    def _touch(self, transition: Transition) -> _Chain:
        id_ = transition.ref.chain
        self._unsettled.pop(id_, None)
        self._unsettled[id_] = None
        self.revision += 1
        if transition.cursors:
            self._subjects.setdefault(transition.topic, {})[transition.subject] = id_
        return self._chains.setdefault(id_, _Chain())

    def reconsider(self) -> set[str]:
        """Note that the roles or the voters have changed, and return the chains that runs may be waiting for."""
        self._unsettled = dict.fromkeys(self._chains)
        self.revision += 1
        return set(self._waiting)

    def add_run(self, run: RunId, awaited: Iterable[TransitionRef]) -> None:
        for ref in awaited:
            self._waiting.setdefault(ref.chain, set()).add(run)

    def find_waiting_runs(self, chains: Iterable[str], is_waiting: Callable[[RunId], bool]) -> set[RunId]:
        """Return the runs that name a transition of these chains. Forget those for which `is_waiting` is false."""
        found: set[RunId] = set()
        for chain in chains:
            if runs := set(filter(is_waiting, self._waiting.pop(chain, ()))):
                self._waiting[chain] = runs
                found |= runs
        return found

    # -- queries --------------------------------------------------------------------------------------------------

    def iterate_confirmed(self, chain: str, authority: Authority) -> Iterator[Link]:
        """Yield the confirmed transitions that are not pruned, starting with the tip."""
        for record, transition in reversed(self._chains[chain].decided if chain in self._chains else []):
            if self._sequence.is_valid(record, authority):
                yield Link(transition, record.header)

    def find_fork(self, chain: str) -> Transition | None:
        """Return the parent's last child if decisions, valid or not, have confirmed two children of one parent."""
        first_children: dict[str, str] = {}
        fork = None
        for _, transition in self._chains[chain].decided if chain in self._chains else []:
            if first_children.setdefault(transition.parent, transition.id) != transition.id:
                fork = transition
        return fork

    def _find_pending(self, chain: str, authority: Authority) -> tuple[str, dict[str, Link]]:
        """Return the ID of the tip, or "" if there is none, and the pending transitions by ID."""
        tip = next(self.iterate_confirmed(chain, authority), None)
        children, pending = self._chains[chain].children if chain in self._chains else {}, dict[str, Link]()
        parents = [tip.transition.id if tip else ""]
        for parent in parents:  # the list grows during the loop
            previous = pending.get(parent, tip)
            for link in sorted(children.get(parent, ()), key=lambda item: item.header.cid):
                transition = link.transition
                is_new = transition.id not in pending and transition.id != parents[0]
                is_new = is_new and (previous is None or self._advances(previous.transition, transition, authority))
                if is_new and is_note_authorized(link.header, transition.topic, "", "", authority):
                    pending[transition.id] = link
                    parents.append(transition.id)
        return parents[0], pending

    def _advances(self, parent: Transition, child: Transition, authority: Authority) -> bool:
        """Return False for a child that may close a cycle, which the voters would confirm forever."""
        if child.position == parent.position == MS_MAX:
            return self._find_confirmed(child.ref, authority) is None
        return child.position > parent.position

    def get_pending_branch(self, chain: str, authority: Authority, preferred: Container[str] = ()) -> list[Link]:
        """Return the pending transitions from the tip to the one observed last, if possible among the `preferred`."""
        _, pending = self._find_pending(chain, authority)
        last = max(pending, key=lambda id_: (id_ in preferred, pending[id_].transition.position, id_), default="")
        link = pending.get(last)
        branch: list[Link] = []
        while link is not None:
            branch.append(link)
            link = pending.get(link.transition.parent)
        return branch[::-1]

    def iterate_history(self, chain: str, authority: Authority) -> Iterator[Link]:
        """Yield the head and its ancestors, as far as they are not pruned."""
        yield from reversed(self.get_pending_branch(chain, authority))
        yield from self.iterate_confirmed(chain, authority)

    def get_head(self, topic: str, subject: str, authority: Authority) -> Link | None:
        """Return the transition from which the next one continues."""
        return next(self.iterate_history(derive_chain_id(topic, subject), authority), None)

    def list_subjects(self, prefix: str) -> list[tuple[str, str]]:
        """Return the topics with a prefix, with each of their subjects that has had cursors."""
        topics = (topic for topic in self._subjects if topic.startswith(prefix))
        return [(topic, subject) for topic in topics for subject in self._subjects[topic]]

    def get_heads(self, topic: str, authority: Authority) -> dict[str, Transition]:
        """Return the head of each subject of a repository that has cursors."""
        chains = self._subjects.get(topic, {}).items()
        heads = ((subject, next(self.iterate_history(chain, authority), None)) for subject, chain in chains)
        return {subject: head.transition for subject, head in heads if head is not None}

    def get_state(self, ref: TransitionRef, authority: Authority) -> TransitionState:
        tip, pending = self._find_pending(ref.chain, authority)
        if ref.id in pending:
            return "pending"
        if ref.parent == tip or ref.parent in pending:
            return "unobserved"
        return "lost" if self._find_confirmed(ref, authority) is None else "confirmed"

    def _find_confirmed(self, ref: TransitionRef, authority: Authority) -> Link | None:
        confirmed = self.iterate_confirmed(ref.chain, authority)
        return next((link for link in confirmed if link.transition.id == ref.id), None)

    def _find_viable(self, chain: str, authority: Authority, get_awaited: GetAwaited) -> set[str]:
        """Return the transitions of a trigger's chain whose runs would count if they were confirmed.

        Such a run may also build on a pending push. Confirming it although that push loses would leave no valid run.
        """

        def will_count(ref: TransitionRef) -> bool:
            is_next = any(link.transition.id == ref.id for link in self.get_pending_branch(ref.chain, authority))
            return is_next or self._find_confirmed(ref, authority) is not None

        if any(link.transition.cursors for link in self.get_pending_branch(chain, authority)):
            return set()
        runs = (refs for refs in map(get_awaited, self._waiting.get(chain, ())) if refs and refs[-1].chain == chain)
        return {refs[-1].id for refs in runs if all(map(will_count, refs[:-1]))}

    def build_confirmation(self, authority: Authority, get_awaited: GetAwaited) -> Confirmation | None:
        """Return as many pending transitions as fit into a decision, from the most recently changed chains."""
        transitions, events, size, settled = list[Transition](), dict[Cid, None](), 0, list[str]()
        is_full = False
        for chain in reversed(self._unsettled):
            branch = self.get_pending_branch(chain, authority, self._find_viable(chain, authority, get_awaited))
            settled += [] if branch else [chain]
            for transition, header in branch:
                size += measure_transition(transition)
                has_room = header.cid in events or len(events) < CONFIRMED_EVENTS_MAX
                is_full = not has_room or size > TRANSITIONS_BYTES_MAX or len(transitions) == TRANSITIONS_PER_OP_MAX
                if is_full:
                    break
                transitions.append(transition)
                events[header.cid] = None
            if is_full:
                break
        for chain in settled:
            del self._unsettled[chain]
        return Confirmation(tuple(transitions), tuple(events)) if transitions else None

    # -- pruning --------------------------------------------------------------------------------------------------

    def get_retained_events(self, awaited: Iterable[TransitionRef], authority: Authority) -> set[Cid]:
        """Return the events of the pending transitions and the tips, and those that settle the `awaited` ones."""
        links = [
            link
            for ref in awaited
            for link in (self._find_confirmed(ref, authority), next(self.iterate_confirmed(ref.chain, authority), None))
        ]
        for chain in self._chains:
            tip, pending = next(self.iterate_confirmed(chain, authority), None), self._find_pending(chain, authority)[1]
            links += [*pending.values(), *([tip] if tip and (tip.transition.cursors or pending) else [])]
        return {link.header.cid for link in links if link is not None}

    def prune(self, is_retained: Callable[[Header], bool]) -> None:
        """Drop the transitions whose events are pruned."""
        for id_, chain in tuple(self._chains.items()):
            chain.decided = [item for item in chain.decided if is_retained(item[0].header)]
            children = (
                (key, [item for item in links if is_retained(item.header)]) for key, links in chain.children.items()
            )
            chain.children = {parent: links for parent, links in children if links}
            if not chain.decided and not chain.children:
                del self._chains[id_]
                self._unsettled.pop(id_, None)
                self._waiting.pop(id_, None)


def _get_decision_order(item: tuple[DecisionRecord, Transition]) -> tuple[int, Cid]:
    """Transitions of one decision are listed parents first, and `insort` keeps that order."""
    return item[0].op.slot.position, item[0].header.cid
