"""Drives the lanes of one pilot, and stays connected to whichever dispatcher its list has.

A lane first gets a slot, and only then requests items. An item therefore never waits for a busy machine while another
is free. The pilot does not end with its list, because the core stops it then. It ends only to leave the list to others.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from fractions import Fraction
from typing import Final

import structlog
import trio

from coterie.cluster.repair.run_blobs import RunBlobs
from coterie.features.items.ledger.leases import Step, Verdict
from coterie.features.items.live_claims import find_live_claim
from coterie.features.items.messages import (
    LANES_MAX,
    LINK_FAILURES,
    Committed,
    Granted,
    Hello,
    Link,
    Notice,
    Offer,
    Parked,
    Welcome,
)
from coterie.features.items.pilot.executor import CannotStartItems, Executor, ExecutorKilled, TryStrayed
from coterie.features.items.pilot.prefetcher import Prefetcher
from coterie.features.items.pilot.reports import Progress, Reports
from coterie.features.items.pilot.slots import LentSlots, Permit, SlotPool, Tenant
from coterie.features.items.service import ItemsService
from coterie.features.items.versions import get_list_version
from coterie.lists.executor_frames import Separation
from coterie.lists.plan import Item
from coterie.lists.records import Record, Row, list_blobs
from coterie.system.changes import ChangeNotifier
from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.clock.ops import Saved
from coterie_protocols.errors import BadMessage, TryLater, UserError
from coterie_protocols.names import Cid, PeerId, RunId
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.tasks.task import ClaimRecord

ANSWER_S_MAX: Final = 2.0
"""How long a lane holds its slot for a dispatcher that does not answer."""
RECONNECT_S: Final = 0.5
LAST_COMMIT_S_MAX: Final = 30.0
"""How long a pilot that is leaving waits for its last results to be committed."""
COPYING_MAX: Final = 4
"""While this many results are being copied to other machines, a lane that has another one waits."""
KILLED_EXIT_CODE: Final = 137
STRAYED_RUNS_MAX: Final = 256
_SLOWED: Final = Notice(
    "serial",
    "a machine runs one item at a time, because its items need their own files at the path of the set-up; "
    "more take the isolation level bwrap, and neither a container nor a server from the set-up",
)

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class PilotServices:
    service: ItemsService
    run_blobs: RunBlobs
    lent_slots: LentSlots
    separations: BoundedCache[RunId, Separation] = field(default_factory=lambda: BoundedCache(STRAYED_RUNS_MAX))
    """For the next pilot here of a run whose tries have strayed. If one is forgotten, that pilot finds out again."""


@dataclass(frozen=True, slots=True)
class Assignment:
    run: Run
    task: str
    claim: Cid
    dispatcher: str
    """The dispatcher's task."""
    account: PeerId | None
    is_serial: bool = False
    """Whether the pilot has only one lane."""


@dataclass(slots=True)
class _Lane:
    number: int
    permit: Permit | None = None
    has_group: bool = False
    is_asking: bool = False
    """Whether it waits for the first answer to its request."""


@dataclass(slots=True)
class _Answer:
    """`is_heard` is set when the request is granted or parked, and `is_granted` only by the first."""

    is_heard: trio.Event = field(default_factory=trio.Event)
    is_granted: trio.Event = field(default_factory=trio.Event)
    progress: Progress | None = None


class Pilot:
    def __init__(
        self, services: PilotServices, assignment: Assignment, executor: Executor, mask: Callable[[str], str]
    ) -> None:
        self._services = services
        self._node = services.run_blobs.node
        self._assignment = assignment
        self._executor = executor
        self._prefetcher = Prefetcher(executor.inputs)
        self._mask = mask
        self._is_serial = assignment.is_serial
        self._reports = Reports(get_list_version(assignment.run, assignment.dispatcher))
        self._answers: dict[int, _Answer] = {}
        self._lanes: list[_Lane] = []
        self._running: set[int] = set()
        """The requests whose leases the executor has."""
        self._killed_count = 0
        self._welcome: Welcome | None = None
        self._offer = Offer(0, is_ready=False)
        self._copying = trio.Semaphore(COPYING_MAX)
        self._changes = ChangeNotifier[None]()
        self._has_had_turn = False
        """Whether a lane has run an item, or found that there is none."""
        self._departure: CannotStartItems | UserError | None = None

    async def run(self) -> CannotStartItems | UserError:
        """Return why the pilot leaves. A UserError means that this machine may take a pilot again."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._stay_connected)
            nursery.start_soon(self._prefetcher.run)
            try:
                self._is_serial |= await self._executor.set_up()
            except CannotStartItems as error:
                self._departure = error
            else:
                await self._work()
            nursery.cancel_scope.cancel()
        assert self._departure is not None, "the work ends only with a departure"
        if self._has_had_turn and isinstance(self._departure, UserError):
            job = self._assignment  # the release that follows must not count toward the limit of lost attempts
            await self._node.record_save(Saved(job.run.id, job.task, job.claim, has_state=True))
        return self._departure

    # -- the dispatcher -----------------------------------------------------------------------------------------------

    async def _stay_connected(self) -> None:
        while True:
            with self._node.changes.watch() as changes:
                while (dispatcher := self._find_dispatcher()) is None:
                    await changes.wait()
            try:
                async with self._services.service.connect(dispatcher.author) as link:
                    await self._talk(link, dispatcher)
            except* LINK_FAILURES as errors:
                log.debug("a pilot has lost its dispatcher", reason=repr(errors.exceptions[0]))
            if self._find_dispatcher() == dispatcher:
                await trio.sleep(RECONNECT_S)

    def _find_dispatcher(self) -> ClaimRecord | None:
        return find_live_claim(self._node, self._assignment.run, self._assignment.dispatcher)

    async def _talk(self, link: Link, dispatcher: ClaimRecord) -> None:
        """Return when the dispatcher is offline or has been replaced."""
        inputs = await self._prefetcher.list_held()
        job = self._assignment
        hello = Hello(job.run.id, dispatcher.cid, job.claim, self._reports.list_leases(), inputs)
        self._reports.replay()
        self._reports.outbox.put(self._offer)
        for lane in self._lanes:
            lane.has_group = False  # the ledger starts them again

        async def send() -> None:
            await link.send([(hello, b"")])
            await self._reports.outbox.send_forever(link)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(send)
            nursery.start_soon(self._receive_forever, link)
            with self._node.changes.watch() as changes:
                while self._find_dispatcher() == dispatcher:
                    await changes.wait()
            nursery.cancel_scope.cancel()

    async def _receive_forever(self, link: Link) -> None:
        while True:
            message, data = await link.receive()
            match message:
                case Welcome():
                    self._welcome = message
                    self._changes.notify()
                case Granted():
                    self._accept(message, data.splitlines(keepends=True))
                case Parked() if message.request in self._answers:
                    self._answers[message.request].is_heard.set()
                case Committed():
                    self._reports.confirm(message.serial)
                    self._changes.notify()
                case _:
                    raise BadMessage(f"a dispatcher cannot send this {message.type}")

    def _accept(self, granted: Granted, lines: list[bytes]) -> None:
        if granted.lease.request not in self._answers or len(lines) != len(granted.lease.tries):
            raise BadMessage("a lease was not requested, or lacks its items")
        answer = self._answers.pop(granted.lease.request)
        answer.progress = self._reports.begin(granted.lease, lines)
        answer.is_heard.set()
        answer.is_granted.set()
        if lines and granted.next_input is not None:
            self._prefetcher.expect(Item.decode(lines[0]).input_key, granted.next_input)

    # -- lanes --------------------------------------------------------------------------------------------------------

    async def _work(self) -> None:
        if not self._node.local.is_borrower(self._assignment.claim):
            await self._use_pool(SlotPool(lambda: 1))
            return
        with self._services.lent_slots.borrow(self._assignment.claim) as pool:
            await self._use_pool(pool)

    async def _use_pool(self, pool: SlotPool) -> None:
        with pool.admit(self._assignment.account) as tenant, self._changes.watch() as changes:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._forward_changes)
                while self._departure is None:
                    self._adapt(pool, tenant, nursery)
                    await changes.wait()
                self._send_offer(0)
                while self._reports.active:
                    await changes.wait()
                with trio.move_on_after(LAST_COMMIT_S_MAX):
                    while not self._reports.is_settled:
                        await changes.wait()
                nursery.cancel_scope.cancel()

    async def _forward_changes(self) -> None:
        with self._node.changes.watch() as changes:
            while True:
                await changes.wait()
                self._changes.notify()

    def _adapt(self, pool: SlotPool, tenant: Tenant, nursery: trio.Nursery) -> None:
        """Follow the loan and the dispatcher's wishes. Lanes are never removed, because permits limit them."""
        if self._node.local.is_winding_down:
            self._leave(TryLater("its machine is draining or stopping"))
        elif self._must_yield() and not any(lane.has_group for lane in self._lanes):
            self._leave(TryLater("it has made room for another job"))
        lanes_max = 1 if self._is_serial else LANES_MAX
        self._send_offer(min(lanes_max, pool.count_slots()))
        if self._welcome is None:
            return
        if self._is_serial and not self._assignment.is_serial and pool.count_slots() * self._welcome.lanes_per_slot > 1:
            self._reports.notify(_SLOWED)
        tenant.share = Fraction(1, self._welcome.lanes_per_slot)
        while len(self._lanes) < min(lanes_max, pool.count_slots() * self._welcome.lanes_per_slot):
            self._lanes.append(_Lane(len(self._lanes)))
            nursery.start_soon(self._run_lane, self._lanes[-1], pool, tenant, nursery)
        pool.grant_waiting()

    def _must_yield(self) -> bool:
        """A pilot that left before its first item might never get further than its set-up."""
        return self._has_had_turn and self._node.local.must_yield(self._assignment.claim)

    def _send_offer(self, slots: int) -> None:
        offer = Offer(slots, is_ready=True)
        if offer != self._offer:
            self._offer = offer
            self._reports.outbox.put(offer)

    def _leave(self, reason: CannotStartItems | UserError) -> None:
        self._departure = self._departure or reason
        self._changes.notify()

    async def _run_lane(self, lane: _Lane, pool: SlotPool, tenant: Tenant, nursery: trio.Nursery) -> None:
        try:
            while self._departure is None:
                progress = await self._obtain_lease(lane, pool, tenant)
                if lane.permit is not None and self._may_start(progress):
                    lane.has_group = progress.lease.step in (Step.OPEN_GROUP, Step.CONTINUE_GROUP)
                    await self._execute(progress)
                if progress.has_blobs:
                    pool.release(lane.permit)
                    await self._copying.acquire()
                    if any(record.row.left_advice for record in progress.records):  # no further item may start
                        await self._copy_and_report(progress)
                    else:
                        nursery.start_soon(self._copy_and_report, progress)
                else:
                    self._reports.report(progress)
                if self._must_yield() or self._departure is not None:
                    self._changes.notify()
        finally:
            pool.release(lane.permit)

    async def _obtain_lease(self, lane: _Lane, pool: SlotPool, tenant: Tenant) -> Progress:
        """The lane has no permit afterward if the lease came late, and its slot has been taken meanwhile."""
        lane.permit = pool.renew(lane.permit, tenant, -1 if lane.has_group else lane.number)
        await lane.permit.is_granted.wait()
        answer = self._answers[self._reports.request(lane.number)] = _Answer()
        lane.is_asking = True
        with trio.move_on_after(ANSWER_S_MAX):
            await answer.is_heard.wait()
        lane.is_asking = False
        if answer.progress is None:
            pool.release(lane.permit)
            lane.permit = None
            self._has_had_turn = True
            await answer.is_granted.wait()
        lane.permit = lane.permit or pool.try_acquire(tenant) or self._take_asking_permit()
        assert answer.progress is not None, "a granted request has a lease"
        return answer.progress

    def _take_asking_permit(self) -> Permit | None:
        """A lease comes before a request. Otherwise, two lanes could take turns at giving an item back forever."""
        for lane in self._lanes:
            if lane.is_asking and lane.permit is not None:
                permit = lane.permit
                lane.permit = None
                return permit
        return None

    def _may_start(self, progress: Progress) -> bool:
        continues_group = progress.lease.step in (Step.CONTINUE_GROUP, Step.CLOSE_GROUP)
        return self._departure is None and (continues_group or not self._must_yield())

    async def _execute(self, progress: Progress) -> None:
        assert self._welcome is not None, "lanes start after the welcome"
        self._running.add(progress.lease.request)
        try:
            await self._executor.run_lease(progress, self._reports, stops_at_failure=self._welcome.stops_at_failure)
        except (CannotStartItems, UserError) as error:
            progress.is_cut_short = True
            self._leave(error)
        except TryStrayed as error:
            progress.is_cut_short = True
            self._services.separations.put(self._assignment.run.id, error.separation)
            self._leave(TryLater("its items have to be kept apart in another way"))
        except ExecutorKilled as error:
            self._blame(progress, self._mask(str(error)))
        finally:
            self._running.remove(progress.lease.request)
        self._has_had_turn = True

    def _blame(self, progress: Progress, reason: str) -> None:
        """The pilot leaves, because whatever its set-up has started is gone too. Its machine then takes a new one."""
        self._killed_count = self._killed_count or len(self._running)
        unfinished = progress.unreported - progress.verdicts.keys()
        for attempt, line in zip(progress.lease.tries, progress.lines, strict=True):
            if attempt.position in unfinished:
                is_alone = self._killed_count == 1
                progress.verdicts[attempt.position] = Verdict.KILLED if is_alone else Verdict.KILLED_WITH_OTHERS
                if is_alone:  # this try counts, and nothing has said what it had opened
                    self._reports.opened.add(None)
                item = Item.decode(line).text
                row = Row(attempt.position, item, KILLED_EXIT_CODE, reason, self._node.now().wall_ms, 0)
                progress.records.append(Record(row._replace(masked_item=self._mask(item))))
                self._leave(TryLater(f"an item has ended all of its processes: {reason}"))
                return
        self._leave(CannotStartItems(reason) if self._killed_count == 1 else TryLater(reason))

    async def _copy_and_report(self, progress: Progress) -> None:
        """The dispatcher commits a row without looking at its blobs, so those must be on two machines first."""
        try:
            for part in list_blobs(record.row for record in progress.records):
                await self._services.run_blobs.copy(part.blob, self._assignment.run.id)
        except UserError as error:
            progress.verdicts = {}
            progress.records = []
            progress.is_cut_short = True
            self._leave(error)
        finally:
            self._copying.release()
        self._reports.report(progress)
        self._changes.notify()
