"""The peer's queue of stimuli, which are batched so that several share one commit."""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final

import trio

from coterie.node.ports.events import SignatureVerifier
from coterie_protocols.stimuli import FrameReceived, Stimulus

STIMULI_PER_COMMIT_MAX: Final = 64
"""The maximum number of stimuli per fsync when they arrive faster than they can be saved."""
BULK_BYTES: Final = 32 * 1024
"""A frame of at least this size is part of a bulk sync, so more frames are likely to follow."""
BULK_FRAMES_MAX: Final = 8
"""The maximum number of large frames per commit. Processing this many frames blocks the peer for about 100 ms."""
BULK_WAIT_ITERATIONS: Final = 20
"""How many event loop iterations to wait for the next large frame. The wait is shorter than a commit."""


class Inbox:
    """A queue of at most `size` stimuli. `verifier` checks the signatures in large frames while they wait."""

    def __init__(self, size: int, verifier: SignatureVerifier | None) -> None:
        self._verifier = verifier
        self._send_channel, self._receive_channel = trio.open_memory_channel[Stimulus](size)

    async def put(self, stimulus: Stimulus) -> None:
        """Add a stimulus, waiting while the inbox is full."""
        if self._verifier is not None and isinstance(stimulus, FrameReceived) and is_bulk(stimulus):
            self._verifier.offer(stimulus.data)
        await self._send_channel.send(stimulus)

    def depth(self) -> int:
        """Return the number of queued stimuli."""
        return self._receive_channel.statistics().current_buffer_used

    def attach_signatures(self, stimulus: Stimulus) -> Stimulus:
        """Return the stimulus with the verifier's result attached, if it is a large frame."""
        if self._verifier is not None and isinstance(stimulus, FrameReceived) and is_bulk(stimulus):
            return replace(stimulus, verified=self._verifier.get_result(stimulus.data))
        return stimulus

    async def receive_batch(self, deadline: float) -> Sequence[Stimulus]:
        """Return the stimuli for one commit, or nothing if `deadline` passes before one arrives."""
        stimuli: list[Stimulus] = []
        with trio.move_on_at(deadline):
            stimuli.append(await self._receive_channel.receive())
        self._drain_into(stimuli)  # also after the deadline, so that deadlines cannot starve the inbox
        if any(map(is_bulk, stimuli)):
            await self._read_ahead()
            if self.depth() < BULK_FRAMES_MAX:  # the bulk sync is ending, so the rest fits in this commit
                self._drain_into(stimuli)
        return stimuli

    def _drain_into(self, stimuli: list[Stimulus]) -> None:
        """Append the queued stimuli, up to the limits of one commit."""
        bulk = sum(map(is_bulk, stimuli))
        with suppress(trio.WouldBlock):
            while len(stimuli) < STIMULI_PER_COMMIT_MAX and bulk < BULK_FRAMES_MAX:
                stimuli.append(self._receive_channel.receive_nowait())
                bulk += is_bulk(stimuli[-1])

    async def _read_ahead(self) -> None:
        """Let more frames of a bulk sync arrive, so that they are verified while the current batch is processed."""
        idle_iterations, depth = 0, self.depth()
        while idle_iterations < BULK_WAIT_ITERATIONS and depth < BULK_FRAMES_MAX:
            await trio.lowlevel.checkpoint()
            previous_depth, depth = depth, self.depth()
            idle_iterations = 0 if depth > previous_depth else idle_iterations + 1


def is_bulk(stimulus: Stimulus) -> bool:
    """Return whether a stimulus is a large frame of a bulk sync."""
    return isinstance(stimulus, FrameReceived) and len(stimulus.data) >= BULK_BYTES
