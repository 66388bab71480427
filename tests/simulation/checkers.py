"""Invariants that are checked after every step of every machine. A violation raises `CheckFailed`."""

import hashlib
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from coterie_protocols.clock.event import Event, decode_event_untrusted
from coterie_protocols.clock.ops import Done
from coterie_protocols.effects import Effect, ReplaceLog, Save
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.replica import Replica
from coterie_protocols.scheduling.tasks.task import Order
from coterie_protocols.stimuli import DeadlineReached, FrameReceived, GossipReceived, Instant, Stimulus
from simulation.finality import FinalityChecker
from simulation.machine import Machine, WatchedReplica
from simulation.runner import Attempt, Journal
from simulation.single_start import SingleStartChecker

ROUNDS_AT_ONCE_MAX: Final = 50
"""The number of consecutive immediate deadlines at which a replica is considered to be busy-looping."""
DIGEST_SHARE: Final = 16
"""State digests are compared for one in this many event sets during the run, and for all at the end."""


REQUESTS_IN_TEN_S_MAX: Final = 150
_REQUEST_ENDS: Final = b"\x64want", b"\x64want\x67excerpt\xf5"  # the last values of a `SyncRequest`


class CheckFailed(AssertionError):
    """An invariant was violated."""


def require(holds: bool, machine: str, what: str) -> None:
    """Raise CheckFailed if the condition is false."""
    if not holds:
        raise CheckFailed(f"{machine}: {what}")


def require_none(machine: str, violations: Iterable[str]) -> None:
    """Raise CheckFailed for the first violation."""
    for violation in violations:
        raise CheckFailed(f"{machine}: {violation}")


class Checkers:
    """Observes all machines of a swarm and hashes their steps into a trace."""

    def __init__(self, journal: Journal, now: Callable[[], float], slots: dict[str, int]) -> None:
        self.trace = hashlib.sha256()
        self.steps = 0
        self.events: dict[Cid, Event] = {}
        self.authored: dict[tuple[PeerId, int], set[Cid]] = {}
        self.honest: frozenset[PeerId] = frozenset()
        self._now = now
        self._slots = slots
        self._journal = journal
        self._heads: dict[str, set[Cid]] = {}
        self._parents: dict[str, set[Cid]] = {}  # a joining peer may receive an event after its children
        self._log_replaced: set[str] = set()  # machines whose log was just replaced
        self._digests: dict[tuple[bytes, frozenset[tuple[PeerId, int]]], str] = {}
        self._accepted: dict[tuple[str, str, str], tuple[int, Order, Cid]] = {}
        self._rounds: dict[str, tuple[float, int]] = {}
        self._questions: dict[tuple[PeerId, PeerId, int], int] = {}
        self._single_start = SingleStartChecker()
        self._violations: list[str] = []
        self.finality = FinalityChecker(journal)
        journal.on_start = self._started

    def watch(
        self,
        machine: Machine,
        replica: WatchedReplica,
        stimulus: Stimulus | None,
        effects: Sequence[Effect],
        now: Instant,
    ) -> None:
        """Check one step of a replica, before the peer executes its effects."""
        self.steps += 1
        require_none("swarm", self._violations)
        require_none("swarm", self.finality.check_overlaps(self._now()))
        self._note(machine.name, stimulus, now)
        if stimulus is None or machine.name in self._log_replaced:
            self._look_for_heads(machine)
            self._log_replaced.discard(machine.name)
        if any(isinstance(effect, ReplaceLog) for effect in effects):
            self._log_replaced.add(machine.name)
            self.forget(machine.name)
        self._not_spinning(machine.name, stimulus, now.monotonic)
        require_none(machine.name, self._single_start.check_step(replica, stimulus, effects, now.monotonic))
        if machine.name not in self._log_replaced:  # the new log is not readable yet
            require_none(machine.name, self.finality.check_step(machine.name, replica, effects))
        events = [effect.event for effect in effects if isinstance(effect, Save)]
        if events:
            self._take(machine.name, events)
            self._heads_are_childless(machine.name, replica)
            self._same_set_same_state(machine.name, replica)

    def saved(self, machine: Machine, events: Sequence[Event]) -> None:
        """Record and check the events that a machine stored."""
        for event in events:
            self.events[event.cid] = event
            self.authored.setdefault((event.header.author, event.header.seq), set()).add(event.cid)
        if machine.peer is not None:
            self._results_stand(machine.name, machine.replica, events)
            if machine.name not in self._log_replaced:
                require_none(machine.name, self.finality.check_saved(machine.name, machine.replica))

    def paused(self, machine: Machine, until_s: float) -> None:
        """Record that a machine is suspended."""
        self.finality.record_pause(machine.name, self._now(), until_s)

    def frame(self, sender: PeerId, receiver: PeerId, data: bytes) -> None:
        """Check a sent frame, to detect peers that send each other sync requests in a loop."""
        if sender in self.honest and data.endswith(_REQUEST_ENDS):
            key = (sender, receiver, int(self._now() / 10))
            self._questions[key] = self._questions.get(key, 0) + 1
            require(self._questions[key] <= REQUESTS_IN_TEN_S_MAX, sender, "too many sync requests to the same peer")

    def forget(self, machine: str) -> None:
        """Discard the accepted results of a machine that lost events."""
        self.finality.forget(machine)
        for key in [key for key in self._accepted if key[0] == machine]:
            del self._accepted[key]

    def _note(self, machine: str, stimulus: Stimulus | None, now: Instant) -> None:
        self.trace.update(f"{now.monotonic:.9f} {machine} {type(stimulus).__name__}".encode())
        if isinstance(stimulus, FrameReceived | GossipReceived):
            self.trace.update(stimulus.data)

    def _not_spinning(self, machine: str, stimulus: Stimulus | None, now: float) -> None:
        at, rounds = self._rounds.get(machine, (now, 0))
        rounds = rounds + 1 if isinstance(stimulus, DeadlineReached) and at == now else 0
        self._rounds[machine] = (now, rounds)
        require(rounds < ROUNDS_AT_ONCE_MAX, machine, "busy loop: the deadline is always in the past")

    def _take(self, machine: str, events: Sequence[Event]) -> None:
        heads, parents = self._heads[machine], self._parents[machine]
        for event in events:
            self.trace.update(event.cid.encode())
            parents.update(event.header.parents)
            heads.difference_update(event.header.parents)
            heads.update({event.cid} - parents)

    def _look_for_heads(self, machine: Machine) -> None:
        """Recompute the heads from the store: the events that no stored event has as a parent."""
        headers = [decode_event_untrusted(data, verify=False).header for data in machine.store.replay()]
        parents = self._parents[machine.name] = {parent for header in headers for parent in header.parents}
        self._heads[machine.name] = {header.cid for header in headers} - parents

    def _heads_are_childless(self, machine: str, replica: Replica) -> None:
        heads = {head.cid for head in replica.clock.heads}
        others = ((cid, self.events[cid].header) for cid in self._heads[machine] - heads)
        pruned = {cid for cid, header in others if replica.clock.horizon.covers_seq(header.author, header.seq)}
        require(heads == self._heads[machine] - pruned, machine, "the heads differ from the childless events")

    def _same_set_same_state(self, machine: str, replica: Replica) -> None:
        fingerprint = replica.clock.fingerprint
        if fingerprint[-1] % DIGEST_SHARE == 0:
            digest = replica.state.digest()
            expected = self._digests.setdefault((fingerprint, frozenset(replica.clock.horizon.seqs.items())), digest)
            require(digest == expected, machine, "the same set of events produced a different state")

    def _results_stand(self, machine: str, replica: Replica, events: Sequence[Event]) -> None:
        """Check that, under the older rules, a result matches its author's claim and yields only to earlier ones."""
        for op in (op for event in events for op in event.ops if isinstance(op, Done)):
            run = replica.state.run(op.run)
            if run is None or op.task not in run.specs or run.sequence is not None:
                continue
            task_state = run.get_task_state(op.task, replica.state.authority)
            key = (machine, op.run, op.task)
            if task_state.done is None or task_state.claim is None:
                require(key not in self._accepted, machine, f"the accepted result of {op.task} was lost")
                continue
            require(task_state.done.op.claim == task_state.claim.cid, machine, "a result has no matching claim")
            require(
                task_state.done.header.author == task_state.claim.author,
                machine,
                "a result's author is not the claimant",
            )
            accepted = (task_state.claim.op.attempt, task_state.claim.order, task_state.done.header.cid)
            before = self._accepted.get(key, accepted)
            require(accepted <= before, machine, f"the result of {op.task} was replaced by a later attempt")
            self._accepted[key] = accepted

    def _started(self, attempt: Attempt) -> None:
        running = len(self._journal.live[attempt.machine])
        require(running <= self._slots[attempt.machine], attempt.machine, f"{running} running tasks exceed the slots")
        self._violations += self.finality.check_attempt(attempt)  # the peer would catch an exception here
