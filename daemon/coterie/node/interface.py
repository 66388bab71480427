"""The interface through which services and features read the replicated state and request changes to it."""

from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from functools import partial
from typing import Final

import trio

from coterie.system.changes import ChangeNotifier
from coterie_protocols.clock.ops import Note, Register, RunId, Saved, Submit, TriggerKey, Unregister
from coterie_protocols.clock.people import Person
from coterie_protocols.clock.transitions import Transition
from coterie_protocols.encoding import Cid
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.stimuli import (
    ApprovalDecided,
    Instant,
    JobSaved,
    LoanUsed,
    NoteWritten,
    RegistrationChanged,
    RunCancelled,
    RunSubmitted,
    Stimulus,
    TransitionsObserved,
    TriggerFilteredOut,
)

NOTES_PER_OP_MAX: Final = 64
"""The number of notes per op, limited so that the op fits in an event."""
_RECHECK_S: Final = 0.1
"""Events that change no run do not wake the watchers of a peer."""


class Node:
    """The queries of the replica, and the requests that write runs and notes.

    It cannot change membership, pass arbitrary stimuli to the replica, or stop the peer.
    """

    def __init__(
        self,
        replica: ReplicaQueries,
        now: Callable[[], Instant],
        request: Callable[[Callable[[int], Stimulus]], Awaitable[RunId | None]],
        deliver: Callable[[Stimulus], Awaitable[None]],
        pack_plan: Callable[[Cid], bytes],
    ) -> None:
        self.me, self.members, self.coterie, self.local = replica.me, replica.members, replica.coterie, replica.local
        self.runs, self.finality, self.transitions = replica.runs, replica.finality, replica.transitions
        self.capacity, self.log = replica.capacity, replica.log
        self.now = now
        """Returns the current monotonic and wall-clock time."""
        self.changes = ChangeNotifier[RunId | None]()
        """The IDs of runs as they change. None indicates a change to members, their liveness or the clock."""
        self._request, self._deliver, self._pack_plan = request, deliver, pack_plan

    async def wait_for_events(self, events: Collection[Cid]) -> None:
        """Wait until the events and their ancestors are in the clock. The caller must limit the time."""
        with self.changes.watch() as changes:
            while not self.log.has_events(events):
                with trio.move_on_after(_RECHECK_S):
                    await changes.wait()

    async def submit(self, op: Submit) -> RunId:
        """Submit a run and return its ID once it is durable. Raise UserError on failure."""
        inline_plan = self._compress_plan(op)
        run = await self._request(lambda request_id: RunSubmitted(request_id, op, inline_plan))
        assert run is not None, "a submitted run has an ID"
        return run

    def _compress_plan(self, op: Submit) -> bytes:
        return self._pack_plan(op.plan) if len(self.members) > 1 else b""

    async def observe(
        self, transitions: Sequence[Transition], runs: Sequence[Submit] = (), note: Note | None = None
    ) -> RunId | None:
        """Record transitions with their runs, and return the first run once all is durable.

        Raise OutdatedTransition if another member was faster, and UserError if a run is refused.
        """
        plan = self._compress_plan(runs[0]) if runs else b""
        return await self._request(
            lambda request_id: TransitionsObserved(request_id, tuple(transitions), tuple(runs), note, plan)
        )

    async def cancel(self, run: RunId, reason: str, person: Person | None = None) -> RunId:
        """Request the cancellation of a run. Raise UserError on failure."""
        await self._request(lambda request_id: RunCancelled(request_id, run, reason, person))
        return run

    async def decide(self, run: RunId, task: str, reject: bool, comment: str, person: Person | None = None) -> None:
        """Approve a task that is waiting for approval, or fail it if `reject` is true. Raise UserError on failure."""
        await self._request(lambda request_id: ApprovalDecided(request_id, run, task, reject, comment, person))

    async def register(self, op: Register | Unregister) -> None:
        """Register or unregister a workflow, and return once that is durable. Raise UserError on failure."""
        await self._request(lambda request_id: RegistrationChanged(request_id, op))

    async def write_notes(self, topic: str, notes: Mapping[str, str]) -> None:
        """Write replicated notes under a topic, and return once they are durable. Raise UserError on failure."""
        keys = list(notes)
        for start in range(0, len(keys), NOTES_PER_OP_MAX):
            note = Note(topic, {key: notes[key] for key in keys[start : start + NOTES_PER_OP_MAX]})
            await self._request(partial(NoteWritten, note=note))

    async def record_save(self, op: Saved) -> None:
        """Record what a job on this machine has saved, and return once that is durable. Raise UserError on failure."""
        await self._request(partial(JobSaved, op=op))

    async def report_loan(self, serial: int, used: int, borrowers: frozenset[Cid]) -> None:
        """Report how many lent slots the items use, and which pilots have finished their set-up (see `LoanUsed`)."""
        await self._deliver(LoanUsed(serial, used, borrowers))

    async def skip_trigger(self, key: TriggerKey) -> None:
        """Report that the filters of a registered workflow exclude the event that was about to start it."""
        await self._deliver(TriggerFilteredOut(key))
