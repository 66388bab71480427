"""Saves a command's output beside its named state. See SPEC.md section 7.13.

The output belongs to one run, so it is that job's unnamed state. The two saves cannot be one transaction, and a machine
can be lost between them. Three rules keep them in step:

1. Both snapshots are taken in one pause.
2. The output is saved first. No version of the state therefore counts work whose output is unsaved.
3. That save keeps the output for each version that the next attempt could get, from the last acknowledged one on. The
   attempt restores the output that belongs to its version, so nothing is printed twice.
"""

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Final, NamedTuple

import trio

from coterie.actions.runner.built_in.action import ActionFailed
from coterie.features.state.attempt import AttemptKeeper
from coterie.features.state.blocks import DIGEST_BYTES, Block, split_digests
from coterie.features.state.contents import IsMapped, Pause, Tree, unpack
from coterie.features.state.database import StateDatabase
from coterie.features.state.keeper import Keeper, Outcome
from coterie.features.state.snapshots import Snapshot

FORMAT: Final = b"coterie/paired-output/1"
PAIRS_MAX: Final = 16
_NO_STATE: Final = bytes(DIGEST_BYTES)
_NO_OUTPUT: Final = Block()


class _Pair(NamedTuple):
    """The roots of the two snapshots of one moment. `output` is None before the run's first save."""

    state: bytes
    output: bytes | None


class PairedOutput:
    """Implements `Contents`."""

    def __init__(self, state: Tree, output: Tree, output_keeper: AttemptKeeper) -> None:
        self._state = state
        self._output = output
        self._output_keeper = output_keeper
        self._pairs: list[_Pair] = []
        """The pair that was restored or last acknowledged, and then the later ones."""
        self._has_match = False
        self.is_incomplete = False
        """Whether the restored state may count work whose output is lost."""

    async def restore(self, keeper: Keeper, write: Callable[[str], None]) -> Outcome:
        async def unpack_both(snapshot: Snapshot, database: StateDatabase) -> None:
            await self._restore_output(bytes.fromhex(snapshot.root), write)  # first, because it can contain the state
            await unpack(self._state, snapshot, database)

        outcome = await keeper.restore(unpack_both, write)
        if not self._pairs:
            await self._restore_output(_NO_STATE, write)
        return outcome

    async def _restore_output(self, state: bytes, write: Callable[[str], None]) -> None:
        self._pairs = [_Pair(state, None)]
        outcome = await self._output_keeper.restore(partial(self._unpack_output, state), write)
        if outcome.warning and not self._has_match and state != _NO_STATE:
            write(f"##[warning]Some of the command's earlier output may be missing. {outcome.warning}")
            self.is_incomplete = self._output_keeper.has_saved()

    async def _unpack_output(self, state: bytes, snapshot: Snapshot, database: StateDatabase) -> None:
        root = await trio.to_thread.run_sync(database.get, bytes.fromhex(snapshot.root))
        states = split_digests(root.data.removeprefix(FORMAT))
        if not root.data.startswith(FORMAT) or not states or len(states) != len(root.links):
            raise ActionFailed("the command's saved output has an unknown format; to start without it, rerun all jobs")
        outputs = dict(zip(states, root.links, strict=True))
        self._has_match = state in outputs
        # Without a match, another run has continued the state. The newest output has all that this run has printed.
        output = outputs.get(state, root.links[-1])
        if await trio.to_thread.run_sync(database.get, output) != _NO_OUTPUT:
            await unpack(self._output, replace(snapshot, root=output.hex()), database)
            self._pairs = [_Pair(state, output)]

    async def take_snapshot(self, pause: Pause, database: StateDatabase) -> Snapshot:
        state: Snapshot | None = None

        def read_both(output_database: StateDatabase, is_mapped: IsMapped) -> Snapshot:
            nonlocal state
            state = self._state.take_snapshot(is_mapped, database)
            output = self._output.take_snapshot(is_mapped, output_database)
            root = self._add_pair(_Pair(bytes.fromhex(state.root), bytes.fromhex(output.root)), output_database)
            return replace(output, root=root.hex())

        await self._output_keeper.save(lambda output_database: pause(partial(read_both, output_database)))
        assert state is not None, "a save that succeeds has taken a snapshot"
        return state

    def _add_pair(self, newest: _Pair, database: StateDatabase) -> bytes:
        """Return the root of all pairs."""
        # The database has freed the blocks of an output whose save failed. Its state was never offered.
        freed = database.select_missing(pair.output for pair in self._pairs if pair.output)
        self._pairs = [pair for pair in self._pairs if pair.output not in freed and pair != newest]
        self._pairs.append(newest)
        if len(self._pairs) > PAIRS_MAX:
            del self._pairs[1]
        states = b"".join(pair.state for pair in self._pairs)
        outputs = tuple(pair.output or database.put(_NO_OUTPUT) for pair in self._pairs)
        return database.put(Block(FORMAT + states, outputs))

    def confirm(self) -> None:
        del self._pairs[:-1]
