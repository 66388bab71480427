"""Lets the writers of a state wait without a slot. Both sides of a partition proceed, so only the voters exclude."""

from collections import defaultdict
from typing import Final, NamedTuple

from coterie_protocols.clock.ops import Cancel, TaskSpec
from coterie_protocols.names import RUN_CHARS_SHOWN, PeerId, RunId
from coterie_protocols.scheduling.named_state.access import derive_access
from coterie_protocols.scheduling.named_state.addresses import Address
from coterie_protocols.scheduling.runs.run import Run, may_cancel
from coterie_protocols.scheduling.state import State

WAITING_WRITERS_MAX: Final = 256


class _Writer(NamedTuple):
    """A ready or claimed task. The least is the first."""

    is_open: bool
    ready_lamport: int
    run: RunId
    task: str


class WriterQueues:
    """The queues of all named states, at one moment."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._queues = defaultdict[Address, list[_Writer]](list)
        for run in state.unfinished:
            for spec in run.specs.values():
                if spec.state and not (spec.deferred or spec.omitted):
                    self._add(run, spec)
        self.reasons: dict[tuple[RunId, str], str] = {}
        """Why each queued task waits, or "" if it need not."""
        for address, queue in self._queues.items():
            queue.sort()
            first = queue[0]
            reason = f"waiting for the state {address.name}, behind {first.task} of run {first.run[:RUN_CHARS_SHOWN]}"
            for writer in queue:
                self.reasons[writer.run, writer.task] = reason if writer.is_open and writer is not first else ""

    def _add(self, run: Run, spec: TaskSpec) -> None:
        authority = self._state.authority
        view = run.get_view(spec.id, authority)
        is_claimed = view.status is None and view.state.phase == "claimed"
        # A task that waits for its concurrency group must not hold back the holder of that group.
        if is_claimed or (view.ready and self._state.groups.find_blocker(run, spec, authority) is None):
            access = derive_access(self._state, run, spec.state)
            if not access.restriction:
                writer = _Writer(not is_claimed, run.get_ready_lamport(spec, authority), run.id, spec.id)
                self._queues[access.address].append(writer)

    def build_cancels(self, me: PeerId) -> list[Cancel]:
        """Return the cancels of this member's tasks that have found their queue full."""
        cancels: list[Cancel] = []
        for address, queue in self._queues.items():
            reason = f"{WAITING_WRITERS_MAX} other jobs already wait for the state {address.name}"
            for writer in queue[1 + WAITING_WRITERS_MAX :]:
                run = self._state.run(writer.run)
                is_own = run is not None and self._state.get_owners(run)[0] == me
                if is_own and may_cancel(me, writer.task, self._state.authority):
                    cancels.append(Cancel(writer.run, reason, writer.task))
        return cancels
