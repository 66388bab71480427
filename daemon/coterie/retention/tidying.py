"""Keeps what runs leave on this disk within bounds: packs what has cooled down, and removes what is old or too much."""

import time
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Final, Protocol

import structlog
import trio

from coterie.peer.disk_quotas import DiskQuotas
from coterie.ports.blobs import KeptBlob, Removal
from coterie.retention.choosing import (
    DAY_S,
    FRESH_MS,
    TO_MAKE_ROOM,
    Choice,
    Limits,
    SteadyClock,
    choose,
    largest,
    longest_unused,
)
from coterie.retention.inventory import BlobsHere, Inventory
from coterie.sandbox.processes.limits import size_text
from coterie.system.changes import Changes
from coterie_protocols.clock.ops import RunId
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import UserError

EVERY_S: Final = 300.0
"""Between two looks, if a run changed meanwhile, and before the first: a daemon that starts has better things to do,
and the clock of a machine that starts may be wrong."""
IDLE_S: Final = 86_400.0
"""The longest pause: files grow old though nothing happens."""
PACKING_S_MAX: Final = 300.0

log = structlog.get_logger(__name__)


class TidyBlobs(Protocol):
    """The blobs, as who makes room sees them. All methods may be called from threads."""

    def pack(self, blob: KeptBlob, checkpoint: Callable[[], None]) -> KeptBlob | None:
        """Packs a file that nobody has used since it was listed, and tells what it takes from then on."""
        ...

    def let_go(self, blobs: Sequence[KeptBlob], removal: Removal) -> list[KeptBlob]:
        """Removes blobs that nobody has used since they were listed. Returns what went."""
        ...

    def give_back(self) -> None:
        """Gives the room of removed blobs back to the file system."""
        ...

    def has(self, cid: Cid) -> bool:
        """Is the whole blob here?"""
        ...


class TidyLogs(Protocol):
    """The files of logs."""

    def runs(self) -> list[RunId]:
        """The runs of whose attempts files are here."""
        ...

    def forget(self, run: RunId, task: str, attempt: int) -> list[str]:
        """Removes the file of a closed log, and tells its name."""
        ...

    def forget_old(self, since_s: float, until_s: float) -> list[str]:
        """Removes files that were last written to between two Unix times, and tells their names."""
        ...


@dataclass(slots=True)
class Tidying:
    """Removes and packs what `inventory` lists. `others` remove what else was not used since a Unix time, and can be
    had again."""

    inventory: Inventory
    changes: Changes[RunId | None]
    blobs: TidyBlobs
    logs: TidyLogs
    quotas: DiskQuotas
    cache_bytes_max: int
    wall_ms: Callable[[], int]
    others: Sequence[Callable[[float], None]] = ()
    all_cool: bool = True
    """Was nothing used just now? Else a look at the rest is due soon."""
    clock: SteadyClock = field(default_factory=SteadyClock)
    _turn: trio.Lock = field(default_factory=trio.Lock)

    async def run(self) -> None:
        """Runs until cancelled. Errors of the disk are told, and it tries again the next time."""
        self.clock.is_steady(self.wall_ms() / 1000, trio.current_time())  # it may be set soon after the start
        await self._try(self.inventory.look)
        while True:
            with self.changes.watch() as changes:
                await trio.sleep(EVERY_S)
                await self._try(self.tidy)
                with trio.move_on_after(IDLE_S if self.all_cool else 0):
                    while await anext(changes) is None:
                        pass

    async def _try(self, look: Callable[[], Awaitable[object]]) -> None:
        try:
            await look()
        except UserError as error:
            log.warning("files of old runs are not removed", reason=error.message, remedy=error.hint)

    async def tidy(self) -> None:
        """Once. Raises UserError."""
        await self._forget_doubles()
        here = await self._remove_old()
        cool = [blob for blob in here.idle if blob.used_ms < self.wall_ms() - FRESH_MS]
        packed = await trio.to_thread.run_sync(self._pack, [blob for blob in cool if blob.is_file])
        self.quotas.shrink(packed)
        self.all_cool = len(cool) == len(here.idle) and not packed
        await self._remove_excess()  # last: packed files take less

    async def _remove_old(self) -> BlobsHere:
        """Removes what is too old, and tells what was there before."""
        async with self._turn:
            here, now_ms, found_ms = await self.inventory.look(), self.wall_ms(), self.inventory.found_ms()
            days = self.inventory.limits_for(here.free).days
            is_steady = self.clock.is_steady(now_ms / 1000, trio.current_time())
            for choice in choose(self._decided(here), Limits(days if is_steady else None, None), now_ms):
                await self._let_go(choice)
            if days is not None and is_steady:
                until_s = now_ms / 1000 - days * DAY_S
                self.quotas.forget(await trio.to_thread.run_sync(self.logs.forget_old, found_ms / 1000, until_s))
                for forget_unused in self.others:
                    await trio.to_thread.run_sync(forget_unused, until_s)
            return here

    async def _remove_excess(self) -> None:
        """Removes what takes too much room."""
        async with self._turn:
            here, now_ms, caches = await self.inventory.look(), self.wall_ms(), self.inventory.caches()
            kept = [blob for blob in here.kept if blob.cid in caches]
            gone = set(await self._let_go(Choice(longest_unused(kept, self.cache_bytes_max, now_ms), TO_MAKE_ROOM)))
            decided = [blob for blob in self._decided(here) if blob not in gone]
            for choice in choose(decided, Limits(None, self.inventory.limits_for(decided).bytes_max), now_ms):
                await self._let_go(choice)

    def _decided(self, here: BlobsHere) -> list[KeptBlob]:
        """Leaves out of what may go that about which the owner has yet to decide."""
        found_ms = self.inventory.found_ms()
        return [blob for blob in here.free if blob.used_ms >= found_ms]

    async def make_room(self, bytes_wanted: int, *, try_only: bool = False) -> list[Choice]:
        """Removes what is beyond the limits now, what was found here included, and more until so much is free.

        With `try_only` it only says what would go. Raises UserError.
        """
        async with self._turn:
            here, now_ms = await self.inventory.look(), self.wall_ms()
            choices = list(choose(here.free, self.inventory.limits_for(here.free), now_ms))
            chosen = {blob for choice in choices for blob in choice.blobs}
            rest = [blob for blob in here.free if blob not in chosen]
            more = largest(rest, bytes_wanted - sum(blob.bytes for blob in chosen), now_ms)
            choices += [Choice(more, TO_MAKE_ROOM)] if more else []
            if try_only:
                return choices
            gone = [Choice(await self._let_go(choice), choice.why) for choice in choices]
            self.inventory.decide()  # last: before, there may be no room for a word
            return gone

    async def _forget_doubles(self) -> None:
        """Removes the files of logs that are blobs by now, as the clock says."""
        runs = self.inventory.replica.runs
        for run in filter(None, map(runs.get, self.logs.runs())):
            await trio.lowlevel.checkpoint()
            for task in run.specs:
                done = runs.result(run, task)
                if done is not None and done.op.log is not None and self.blobs.has(done.op.log):
                    files = self.logs.forget(run.id, task, done.op.attempt)
                    self.quotas.forget(files)  # release 0.1.0 charged members for these, too

    async def _let_go(self, choice: Choice) -> Sequence[KeptBlob]:
        if not choice.blobs:
            return ()
        removal = Removal(self.wall_ms(), choice.why)
        gone = await trio.to_thread.run_sync(self.blobs.let_go, choice.blobs, removal)
        self.quotas.forget(blob.cid for blob in gone)
        await trio.to_thread.run_sync(self.blobs.give_back)
        if gone:
            size = size_text(sum(blob.bytes for blob in gone))
            log.info("files of old runs removed", files=len(gone), size=size, why=choice.why)
        return gone

    def _pack(self, blobs: Iterable[KeptBlob]) -> list[KeptBlob]:
        """Rests as long as it works, since jobs want the processors, and leaves some for the next time: an upgrade may
        find many gigabytes."""
        packed: list[KeptBlob] = []
        until = time.monotonic() + PACKING_S_MAX
        for blob in blobs:
            trio.from_thread.check_cancelled()
            if (began := time.monotonic()) > until:
                break
            if (smaller := self.blobs.pack(blob, trio.from_thread.check_cancelled)) is not None:
                packed.append(smaller)
            time.sleep(time.monotonic() - began)
        return packed
