"""Saves a command's output beside its named state. See SPEC.md section 7.13.

The output belongs to one run, so it is that job's unnamed state. The two saves cannot be one transaction, and a machine
can be lost between them. Four rules keep them in step:

1. Both snapshots are taken in one pause.
2. The output is saved first. No version of the state therefore counts work whose output is unsaved.
3. That save keeps the output for each version that the next attempt could get, from the last acknowledged one on. The
   attempt restores the output that belongs to its version, so nothing is printed twice.
4. If the voters do not acknowledge the state, the output is saved again with a copy of it, the *spare*, which needs no
   quorum. An attempt continues from a spare only in its own turn, and only if nobody else has changed the state. The
   copy is not made in advance, because each run would then have to send the whole state to another machine.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial

import trio

from coterie.features.state.attempt import AttemptKeeper
from coterie.features.state.contents import IsMapped, Pause, Tree, unpack
from coterie.features.state.database import StateDatabase
from coterie.features.state.keeper import Keeper, Outcome
from coterie.features.state.named.keeper import TurnKeeper
from coterie.features.state.named.record import Basis
from coterie.features.state.named.survey import Unavailable
from coterie.features.state.output_pairs import NO_STATE, Fit, OutputPairs, Pair, Spare
from coterie.features.state.snapshots import STATE_BYTES_MAX, Snapshot


@dataclass(frozen=True, slots=True)
class _Moment:
    """The snapshots of one pause."""

    state: Snapshot
    output: Snapshot


class PairedOutput:
    """Implements `Contents`. The thread that copies a spare calls `checkpoint` regularly."""

    def __init__(
        self, state: Tree, output: Tree, output_keeper: AttemptKeeper, checkpoint: Callable[[], None] = lambda: None
    ) -> None:
        self._state = state
        self._output = output
        self._output_keeper = output_keeper
        self._checkpoint = checkpoint
        self._saved = OutputPairs()
        self._has_match = False
        """Whether the restored output belongs to the restored state."""
        self._moment: _Moment | None = None

    @property
    def fit(self) -> Fit:
        return self._saved.fit

    async def restore(self, keeper: Keeper, write: Callable[[str], None]) -> Outcome:
        async def unpack_both(snapshot: Snapshot, database: StateDatabase) -> None:
            # The output comes first, because it can contain the state.
            await self._restore_output(keeper, bytes.fromhex(snapshot.root), write)
            if self._saved.spare is None:
                await unpack(self._state, snapshot, database)

        outcome = await keeper.restore(unpack_both, write)
        if not self._saved.pairs:
            await self._restore_output(keeper, NO_STATE, write)
        if self._saved.spare is None:
            return outcome
        message = "State restored: the last save that this run made without a quorum."
        return Outcome(message, outcome.warning)

    async def _restore_output(self, keeper: Keeper, state: bytes, write: Callable[[str], None]) -> None:
        self._saved = OutputPairs([Pair(state, None)])
        self._has_match = False
        outcome = await self._output_keeper.restore(partial(self._unpack_output, keeper, state, write), write)
        if not outcome.warning:
            return
        if self._has_match or state == NO_STATE:
            write(f"##[warning]The command may continue from an earlier save than its last. {outcome.warning}")
            return
        write(f"##[warning]Some of the command's earlier output may be missing. {outcome.warning}")
        if self._output_keeper.has_saved():
            self._saved.fit = Fit.INCOMPLETE

    async def _unpack_output(
        self, keeper: Keeper, state: bytes, write: Callable[[str], None], snapshot: Snapshot, database: StateDatabase
    ) -> None:
        """Unpack the output that belongs to a state, or else a spare that continues it, with the spare's own state."""
        saved = await trio.to_thread.run_sync(OutputPairs.load, bytes.fromhex(snapshot.root), database)
        match = saved.find(state)
        spare = saved.spare
        if spare is not None and isinstance(keeper, TurnKeeper) and keeper.is_unchanged_since(spare.basis):
            await unpack(self._output, replace(snapshot, root=spare.output.hex()), database)
            await unpack(self._state, replace(snapshot, root=spare.state.hex()), database)
            pairs = [*filter(None, [match]), Pair(spare.state, spare.output)]
            self._saved = OutputPairs(pairs, [spare], saved.fit)
            self._has_match = True
            return
        if match is None and state == NO_STATE:
            write("##[warning]The state has been removed, so the command starts over, without its earlier output.")
            return
        # Without a match, someone else has changed the state. The newest output has all that this run has printed.
        output = (match or saved.pairs[-1]).output
        if output is not None:
            await unpack(self._output, replace(snapshot, root=output.hex()), database)
        self._saved = OutputPairs([Pair(state, output)], fit=saved.fit)
        self._has_match = match is not None
        if match is None and saved.fit is Fit.EXACT:
            self._saved.fit = Fit.UNKNOWN

    async def save(self, keeper: Keeper, pause: Pause) -> Outcome:
        if not isinstance(keeper, TurnKeeper):  # it only reads
            return await keeper.save(partial(self.take_snapshot, pause))
        async with keeper.open_database() as database:  # this keeps the blocks of a state that is not acknowledged
            try:
                outcome = await keeper.save(partial(self.take_snapshot, pause))
            except Unavailable as error:
                await self._output_keeper.save(partial(self._add_spare, keeper.basis, database))
                raise Unavailable(error.message, "only this run and its `--resume` can continue from here") from None
        self._saved.confirm()
        return outcome

    async def take_snapshot(self, pause: Pause, database: StateDatabase) -> Snapshot:
        def read_both(output_database: StateDatabase, is_mapped: IsMapped) -> Snapshot:
            self._saved.forget_freed(output_database)
            state = self._state.take_snapshot(is_mapped, database)
            output = self._output.take_snapshot(is_mapped, output_database)
            self._moment = _Moment(state, output)
            self._saved.add(Pair(bytes.fromhex(state.root), bytes.fromhex(output.root)))
            return self._store(output, output_database)

        await self._output_keeper.save(lambda output_database: pause(partial(read_both, output_database)))
        assert self._moment is not None, "a save that succeeds has taken a snapshot"
        return self._moment.state

    async def _add_spare(self, basis: Basis, source: StateDatabase, output_database: StateDatabase) -> Snapshot:
        """Copy the last snapshot. A new one could catch a command that has been told to stop meanwhile."""
        assert self._moment is not None, "a keeper takes its snapshot before it needs the voters"
        state = self._moment.state
        output = self._moment.output
        spare = Spare(bytes.fromhex(state.root), bytes.fromhex(output.root), state.size, basis)
        await trio.to_thread.run_sync(output_database.copy_tree, source, spare.state, self._checkpoint)
        self._saved.spares.append(spare)
        return await trio.to_thread.run_sync(self._store, output, output_database)

    def _store(self, output: Snapshot, database: StateDatabase) -> Snapshot:
        size = output.size
        if self._saved.spare is not None:  # a holder reserves this much space, but accepts no greater number
            size = min(size + self._saved.spare.size, STATE_BYTES_MAX)
        return Snapshot(self._saved.store(database).hex(), output.files, size)
