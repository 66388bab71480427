"""Restores the second copy of each file that only this machine has.

Every holder looks after its own files, so nothing is elected or recorded in the clock. In a *round*, it asks the others
which of its files they have, and offers them the rest. It remembers the answers only in memory, to be patient with a
holder that is briefly away. Forgetting them can cause a surplus copy, but never a missing one.
"""

from collections.abc import Iterable, Sequence
from functools import partial
from itertools import filterfalse
from math import inf
from typing import Final

import structlog
import trio

from coterie.cluster.repair.exchange import RepairClient, RepairServer, accepts_copies
from coterie.cluster.repair.local_files import File, LocalFiles
from coterie.cluster.repair.views import HandOverView, SingleCopiesView
from coterie.cluster.retention.eviction import DAY_S
from coterie.cluster.retention.feature_stores import FeatureStore
from coterie.node.interface import Node
from coterie.node.ports.network import MemberStreams, Unreachable
from coterie_protocols.backoff import increase_backoff
from coterie_protocols.clock.ops import RunId
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import UserError
from coterie_protocols.identity import PeerId

AWAY_S_MAX: Final = DAY_S
"""How long a member's copies count while it is offline, or has not confirmed them again."""
CHECK_INTERVAL_S: Final = 5.0
ROUND_INTERVAL_S: Final = 300.0
"""The delay of a round after a start or new events, and the first delay before one that left files is repeated."""
LEAVING_S: Final = 120.0
"""How long a machine counts as leaving after the last request about its hand-over."""
PROGRESS_WAIT_S: Final = 1.0

log = structlog.get_logger(__name__)


class Repairer:
    """Runs the rounds, and the hand-over of a machine that is about to leave."""

    def __init__(
        self, node: Node, streams: MemberStreams, files: LocalFiles, stores: Sequence[FeatureStore] = ()
    ) -> None:
        self.client = RepairClient(node, streams)
        self.server = RepairServer(node, files, self.hand_over)
        self._node = node
        self._files = files
        self._stores = stores
        self._unplaced: list[int] = []
        """The sizes of the items in `stores` that the last hand-over has not placed."""
        self._holders: dict[Cid, PeerId] = {}
        """Another member that has each file."""
        self._series: dict[Cid, frozenset[RunId]] = {}
        """The series of each attached file when its holder confirmed it. A holder must learn those added later."""
        self._checked_at: dict[PeerId, float] = {}
        """When each online member last confirmed all files that it is the holder of."""
        self._offline_since: dict[PeerId, float] = {}
        self._single: dict[Cid, File] | None = None
        """The files that the current or last round has not placed."""
        self._pause = trio.CancelScope()
        """Its deadline is the start of the next round."""
        self._retry_s = ROUND_INTERVAL_S
        self._round = trio.CancelScope()
        self._hand_over: trio.Event | None = None
        """Set when the requested hand-over has finished."""

    async def run(self) -> None:
        """Repair until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._watch)
            while True:
                with trio.CancelScope() as self._round:
                    await self._run_next_round()

    async def measure(self) -> SingleCopiesView:
        """Ask the other members now, and return what only this machine has. Raise UserError on failure."""
        self._checked_at.clear()
        single = await self._find_single()
        if single:
            self._schedule(0.0)
        return _summarize(single.values(), await self._list_single_items())

    async def _list_single_items(self) -> list[int]:
        return [size for store in self._stores for size in await store.list_single()]

    async def hand_over(self, is_new: bool) -> HandOverView:
        """Start to copy, without pauses, all files that no online member has. Later calls only report the progress."""
        self.server.leaving_until = trio.current_time() + LEAVING_S
        if is_new or self._hand_over is None:
            self._hand_over = trio.Event()
            self._single = None
            self._round.cancel()
        with trio.move_on_after(PROGRESS_WAIT_S):
            await self._hand_over.wait()
        remaining = None if self._single is None else _summarize(self._single.values(), self._unplaced)
        return HandOverView(remaining, self._hand_over.is_set())

    def schedule_round(self) -> None:
        """Report a new file that no event names."""
        if len(self._node.members) > 1:
            self._schedule(ROUND_INTERVAL_S)

    def _schedule(self, delay_s: float) -> None:
        self._pause.deadline = min(self._pause.deadline, trio.current_time() + delay_s)

    async def _watch(self) -> None:
        """Schedule the rounds. This reads only memory, so an idle coterie causes no disk access and no traffic."""
        previous_counted = self._list_counted()
        previous_receivers: set[PeerId] = set()
        fingerprint = b""
        while True:
            counted = self._list_counted()
            receivers = set(self._list_receivers())
            if previous_counted - counted:
                self._checked_at.clear()
                self._schedule(0.0)
            if receivers - previous_receivers:  # it can take what is left, and may have returned without its files
                self._schedule(0.0 if self._single else ROUND_INTERVAL_S)
            if fingerprint != self._node.log.fingerprint and len(counted) > 1:
                fingerprint = self._node.log.fingerprint
                self._schedule(ROUND_INTERVAL_S)
            previous_counted = counted
            previous_receivers = receivers
            await trio.sleep(CHECK_INTERVAL_S)

    def _list_counted(self) -> set[PeerId]:
        """Return the members whose copies count."""
        members = self._node.members
        now = trio.current_time()
        offline = (peer for peer in members if not members.is_online(peer))
        self._offline_since = {peer: self._offline_since.get(peer, now) for peer in offline}
        for peer in self._offline_since:
            self._checked_at.pop(peer, None)
        permanent = filterfalse(members.is_temporary, members)
        return {peer for peer in permanent if now - self._offline_since.get(peer, now) < AWAY_S_MAX}

    def _list_receivers(self) -> list[PeerId]:
        """Return the members that accept copies: servers first, and then those with the most free space."""

        def rank(peer: PeerId) -> tuple[bool, int]:
            machine = self._node.capacity.get_machine(peer)
            return self._node.members.may(peer, "server"), machine.total.disk if machine else 0

        return sorted(filter(partial(accepts_copies, self._node), self.client.list_members()), key=rank, reverse=True)

    async def _run_next_round(self) -> None:
        hand_over = self._hand_over
        if hand_over is not None and hand_over.is_set():
            hand_over = None
        try:
            with self._pause:
                await trio.sleep(inf if hand_over is None else 0)
        finally:
            self._pause = trio.CancelScope()
        try:
            await self._repair(is_urgent=hand_over is not None)
        except UserError as error:
            log.warning("cannot repair the copies of files", reason=error.message, remedy=error.hint)
            self._single = None
        if self._single == {}:
            self._retry_s = ROUND_INTERVAL_S
        elif self._list_receivers():
            self._schedule(self._retry_s)
            self._retry_s = increase_backoff(self._retry_s, ROUND_INTERVAL_S, DAY_S)
        if hand_over is not None:
            hand_over.set()

    async def _repair(self, *, is_urgent: bool) -> None:
        if is_urgent:
            self._holders.clear()
        single = await self._find_single()
        if is_urgent:  # a copy that another machine happens to have would expire
            single |= {file.cid: file for file in await self._files.list_uploads()}
            self._unplaced = await self._list_single_items()
        self._single = single
        count = len(single)

        def record_copy(holder: PeerId, cid: Cid) -> None:
            self._record_holder(single.pop(cid), holder)

        for member in self._list_receivers():
            files = sorted(single.values(), key=lambda file: (file.is_required, file.used_ms), reverse=True)
            try:
                await self.client.offer(member, files, is_urgent, partial(record_copy, member))
            except Unreachable as error:
                log.info("cannot copy files", peer=self._node.members.get_name(member), reason=str(error))
        if is_urgent:
            self._unplaced = [size for store in self._stores for size in await store.hand_over()]
        if len(single) < count:
            log.info("copied files that had no second copy", copied=count - len(single), remaining=len(single))

    async def _find_single(self) -> dict[Cid, File]:
        files = {file.cid: file for file in await self._files.list_files()}
        counted = self._list_counted()
        self._holders = {
            cid: peer
            for cid, peer in self._holders.items()
            if cid in files and peer in counted and self._knows_series(files[cid])
        }
        self._series = {cid: series for cid, series in self._series.items() if cid in self._holders}
        members = list(filterfalse(self._node.members.is_temporary, self.client.list_members()))
        # Doubtful answers are confirmed first, so that every member is asked about the files that they no longer cover.
        for member in members:
            if self._checked_at.get(member, -inf) + AWAY_S_MAX <= trio.current_time():
                held = [files[cid] for cid, holder in self._holders.items() if holder == member]
                if await self._compare(member, held):
                    self._checked_at[member] = trio.current_time()
        for member in members:
            await self._compare(member, [file for file in files.values() if file.cid not in self._holders])
        return {cid: file for cid, file in files.items() if cid not in self._holders}

    def _record_holder(self, file: File, holder: PeerId) -> None:
        self._holders[file.cid] = holder
        if file.series:
            self._series[file.cid] = frozenset(file.series)
        else:
            self._series.pop(file.cid, None)

    def _knows_series(self, file: File) -> bool:
        return self._series.get(file.cid, frozenset()).issuperset(file.series)

    async def _compare(self, member: PeerId, files: list[File]) -> bool:
        """Record which of these files a member has, and return whether it has answered."""
        attached = [file for file in files if file.series]
        try:
            stored = await self.client.compare(member, [file.cid for file in files if not file.series])
            stored |= await self.client.attach(member, attached)
        except Unreachable as error:
            log.info("cannot compare files", peer=self._node.members.get_name(member), reason=str(error))
            self._schedule(self._retry_s)
            return False
        for file in files:
            if file.cid in stored:
                self._record_holder(file, member)
            elif self._holders.get(file.cid) == member:
                del self._holders[file.cid]
        return True


def _summarize(files: Iterable[File], other_sizes: list[int]) -> SingleCopiesView:
    sizes = [file.size for file in files] + other_sizes
    return SingleCopiesView(len(sizes), sum(sizes))
