"""Connects the ledger of a running list to its pilots, its journal and its readers.

Each message is handled in one synchronous step. An accepted result waits in `_pending` for the next commit, and its
pilot keeps a copy until it is told that this has happened. If this machine is lost, the pilot gives it to the
successor. An added item is leased only after the commit that has added it, so that a successor gives it the same
position.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from math import inf
from typing import Final

import trio

from coterie.features.items.dispatcher.crew import Crew
from coterie.features.items.dispatcher.item_list import ItemList
from coterie.features.items.journal.committer import TAIL_BYTES_MAX, Committer
from coterie.features.items.journal.journal import Journal
from coterie.features.items.journal.manifest import require_valid_archive
from coterie.features.items.ledger.hosts import Hosts
from coterie.features.items.ledger.leases import Accepted, Verdict
from coterie.features.items.ledger.ledger import Ledger
from coterie.features.items.ledger.machines import OWN_FAILURES_MAX
from coterie.features.items.messages import (
    Committed,
    Envelope,
    Granted,
    Hello,
    Link,
    Notice,
    Offer,
    Outbox,
    Page,
    Parked,
    Read,
    Report,
    Request,
    Welcome,
)
from coterie.lists.opened import OpenedFiles
from coterie.lists.plan import KNOWN_ITEMS_MAX, Item
from coterie.lists.private_hosts import has_private_host
from coterie.lists.records import Record, iter_records_untrusted
from coterie.lists.tallies import shorten_text
from coterie.system.changes import ChangeNotifier
from coterie_protocols.effects import StartTask
from coterie_protocols.errors import BadMessage, TryLater
from coterie_protocols.names import Cid, PeerId

RECOVERY_S_MAX: Final = 10.0
"""How long a successor waits for the pilots to say which items they have, before it leases those again."""
RECONNECT_S_MAX: Final = 30.0
"""How long a pilot whose machine is online keeps its leases without a stream."""
CLAIM_WAIT_S_MAX: Final = 5.0
"""How long a pilot's stream waits for the event of its claim, which it can overtake."""
CREW_INTERVAL_S: Final = 0.5
READ_WAIT_S_MAX: Final = 1.0
PENDING_BYTES_MAX: Final = 16 * 1024**2
"""While more output waits for its commit, no lease is granted."""
UNSENT_MESSAGES_MAX: Final = 100_000
COMMIT_PAUSE_FACTOR: Final = 15
"""After a commit, the next waits this many times as long as it took, so that commits use a fixed share of the time."""
COMMIT_PAUSE_S_MAX: Final = 1.0
PAUSE_COMMIT_INTERVAL_S: Final = 10.0
"""During a pause, nothing else may be committed, and a successor would wait for all of it again."""
DROPPED_NAMED_MAX: Final = 10
"""How many dropped items get a separate notice."""
_DROPPED: Final = "dropped an added item with a private host: {} (to follow such links, list one yourself)"
_DROPPED_MORE: Final = "further added items with private hosts are dropped without being named"
_SINGLE_COPY: Final = "some results are only on {} until another machine can take a copy"


@dataclass(slots=True)
class _Session:
    member: PeerId
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    outbox: Outbox = field(default_factory=Outbox)
    welcome: Welcome | None = None
    reported: int = 0
    """The serial of its last report."""
    lost_at: float = inf


class Dispatcher:
    def __init__(
        self,
        task: StartTask,
        items: ItemList,
        hosts: Hosts | None,
        committer: Committer,
        crew: Crew,
        publish: Callable[[], object],
    ) -> None:
        self._task = task
        self._node = crew.node
        self._items = items
        self._committer = committer
        self._readable = committer.committed
        """What a successor would restore. It cannot find the final manifest until the job's result names that."""
        self._crew = crew
        self._publish = publish
        self._sessions: dict[Cid, _Session] = {}
        self._pending: list[Record] = []
        self._pending_bytes = 0
        self._opened = OpenedFiles(committer.journal.manifest.opened)
        self._topics: set[str] = set()
        self._dropped_count = 0
        self._needs_commit = trio.Event()
        self._commit_pause = trio.CancelScope()
        self._timer = trio.CancelScope()
        self._commits = ChangeNotifier[None]()
        self._has_ended = trio.Event()
        now = trio.current_time()
        crew.update(now)
        is_successor = task.attempt > 1
        self._awaited = set(crew.claims) if is_successor else set[Cid]()
        self._recovery_ends_at = now + RECOVERY_S_MAX
        self._committed_at = now
        self.ledger = _restore_ledger(items, committer.journal, hosts, now, is_successor=is_successor)
        self.ledger.expect(crew.slots)
        self.problem = ""
        """Why the remaining items cannot run."""

    async def run(self) -> None:
        """Return when the list has ended. Raise UserError if another machine should continue.

        However it ends, all accepted results are then in the journal, and the caller has to make the last ones durable.
        """
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._commit_forever)
                nursery.start_soon(self._watch_crew)
                nursery.start_soon(self._assign_when_due)
                await self._has_ended.wait()
                nursery.cancel_scope.cancel()
        finally:
            self._has_ended.set()
            for session in self._sessions.values():
                session.scope.cancel()
            self._committer.journal.manifest.pauses = self.ledger.list_pauses(trio.current_time())
            self._append_pending()

    def _append_pending(self) -> None:
        """No commit may have a result without the files that were opened for it."""
        self._committer.journal.manifest.opened = self._opened.list_from(0)
        self._committer.append(self._pending)
        self._pending = []
        self._pending_bytes = 0

    # -- pilots -------------------------------------------------------------------------------------------------------

    def may_serve(self, member: PeerId) -> bool:
        access = self._node.capacity.file_access
        return member == self._node.me or access.may_read_run(member, self._crew.run)

    async def serve_pilot(self, member: PeerId, hello: Hello, link: Link) -> None:
        """Raise LINK_FAILURES, also in a group."""
        with trio.fail_after(CLAIM_WAIT_S_MAX), self._node.changes.watch() as changes:
            while self._crew.claims.get(hello.claim) != member:
                self._crew.update(trio.current_time())
                if self._crew.claims.get(hello.claim) != member:
                    await changes.wait()
        if self._has_ended.is_set():
            return
        self._dismiss(hello.claim)
        session = self._sessions[hello.claim] = _Session(member)
        self.ledger.join(hello.claim, member, hello.leases, trio.current_time())
        self.ledger.hold(member, hello.inputs)
        self._awaited.discard(hello.claim)
        self._assign()
        try:
            with session.scope:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(session.outbox.send_forever, link)
                    while True:
                        envelope = await link.receive()
                        await trio.lowlevel.checkpoint_if_cancelled()  # the link may have had it in its buffer
                        self._handle(hello.claim, session, envelope)
        finally:
            session.lost_at = trio.current_time()
            if self._sessions.get(hello.claim) is session:
                self.ledger.disconnect(hello.claim)

    def _dismiss(self, claim: Cid) -> None:
        self.ledger.leave(claim)
        if (session := self._sessions.pop(claim, None)) is not None:
            session.scope.cancel()

    def _handle(self, claim: Cid, session: _Session, envelope: Envelope) -> None:
        if len(session.outbox) > UNSENT_MESSAGES_MAX:
            raise BadMessage("a pilot does not read its messages")
        message, data = envelope
        match message:
            case Offer():
                self.ledger.offer(claim, message.slots, is_ready=message.is_ready)
            case Request():
                self.ledger.request(claim, message.lane, message.request)
            case Report():
                self._apply_report(claim, session, message, data)
            case Notice():
                if message.topic not in self._topics and self._add_notice(message.text):
                    self._topics.add(message.topic)
            case _:
                raise BadMessage(f"a pilot cannot send {message.type}")
        self._assign()
        if isinstance(message, Request) and self.ledger.is_waiting(claim, message.lane):
            session.outbox.put(Parked(message.request))

    def _apply_report(self, claim: Cid, session: _Session, report: Report, data: bytes) -> None:
        records = {record.row.position: record for record in iter_records_untrusted(data)}
        for record in records.values():
            require_valid_archive(record.row)
        self._opened.add(report.opened)
        report = self._drop_unusable(report, records)
        self.ledger.apply_pauses(claim, report.request, report.pauses, trio.current_time())
        required = self.ledger.list_possible_results(claim, report.request, report.verdicts, report.closes_group)
        if not records.keys() >= required:
            raise BadMessage("a report lacks the record of an item")
        if report.closes_group:
            results = self.ledger.close_group(
                claim, report.request, sum(bool(row.error) for row, _ in records.values())
            )
        else:
            _require_matching_verdicts(report, records)
            results = self.ledger.report(
                claim,
                report.request,
                report.verdicts,
                report.running,
                trio.current_time(),
                retries=report.retries,
                is_cut_short=report.is_cut_short,
            )
        machine = self._node.members.get_name(session.member)
        added: list[str] = []
        for result in results:
            is_final = report.verdicts.get(result.position) is Verdict.FINAL
            self._pending.append(self._complete(records[result.position], result, machine, is_final=is_final))
            added += self._pending[-1].row.added
            self.ledger.is_halting |= bool(self._pending[-1].row.left_advice)
        self._pending_bytes += len(data)
        session.reported = report.serial
        self._needs_commit.set()
        if self._pending_bytes > TAIL_BYTES_MAX or self.ledger.is_short_of(added):
            self._commit_pause.cancel()
        for member in self.ledger.machines.ever_aside:
            name = self._node.members.get_name(PeerId(member))
            self._add_notice(f"set aside for a while: {name}: {OWN_FAILURES_MAX} of its failures succeeded elsewhere")

    def _drop_unusable(self, report: Report, records: dict[int, Record]) -> Report:
        """A try without a verdict counts as not started.

        After a partition or a lost save, an earlier dispatcher can have given its position to another added item.
        """
        verdicts = report.verdicts.copy()
        known_count = len(self._items)
        for position, (row, _) in records.items():
            is_added = self._items.plan.total <= position < len(self._items)
            known_count += len(row.added)
            if is_added and Item.decode(self._items.read(position)).text != row.item:
                verdicts.pop(position, None)
            elif known_count > KNOWN_ITEMS_MAX:
                verdicts.pop(position, None)
                self._stop(f"the list would have more than {KNOWN_ITEMS_MAX:,} items; add fewer")
        return report if len(verdicts) == len(report.verdicts) else replace(report, verdicts=verdicts)

    def _complete(self, record: Record, result: Accepted, machine: str, *, is_final: bool) -> Record:
        plan = self._items.plan
        row = record.row
        item = Item.decode(self._items.read(row.position)) if plan.has_keys else Item(row.item)
        lines = self._drop_private(row.added) if plan.can_add and not row.error else ()
        added_start = len(self._items) if lines else 0
        row = row._replace(
            machine=machine,
            tries=result.tries,
            run_attempt=self._task.run_attempt,
            is_repeated=result.is_repeated,
            added=self._items.add(lines) if lines else (),
            has_added=bool(lines),
            added_start=added_start,
            is_added=row.position >= plan.total - plan.pending,
            is_final=is_final and not (row.left_advice or row.is_withheld),  # with other options, it must run again
            shift=item.shift,
            key=item.key,
        )
        return Record(row, record.data)

    def _drop_private(self, lines: Sequence[str]) -> Sequence[str]:
        """Added lines come from strangers' pages, whose links must not lead a crawl into the machines' own network."""
        if self._items.plan.may_add_private:
            return lines
        kept: list[str] = []
        for line in lines:
            if not has_private_host(line):
                kept.append(line)
            elif self._dropped_count < DROPPED_NAMED_MAX:
                self._dropped_count += self._add_notice(_DROPPED.format(shorten_text(line)))
            else:
                self._add_notice(_DROPPED_MORE)
        return kept

    def _stop(self, problem: str) -> None:
        if not self._has_ended.is_set():
            self.problem = problem
            self._has_ended.set()

    def _add_notice(self, text: str) -> bool:
        is_new = self._committer.journal.add_notice(text)
        if is_new:
            self._needs_commit.set()
        return is_new

    # -- leases -------------------------------------------------------------------------------------------------------

    def _assign(self) -> None:
        plan = self._items.plan
        if (
            (self.ledger.is_complete and self.ledger.total == len(self._items))
            or self.ledger.has_too_many_failures
            or (self.ledger.has_halted and not self._awaited)
        ):
            self._has_ended.set()
        elif self.ledger.has_spent_budget:
            self._stop(f"the run has reached --max-items {plan.items_max}, and further items remain")
        if self._has_ended.is_set():
            return
        stops_at_failure = plan.count_allowed_failures(plan.total) is not None or plan.is_grouped
        welcome = Welcome(self.ledger.lanes_per_slot, stops_at_failure)
        for session in self._sessions.values():
            if session.welcome != welcome:
                session.welcome = welcome
                session.outbox.put(welcome)
        self._timer.deadline = inf
        if self._awaited or self._pending_bytes > PENDING_BYTES_MAX:
            return
        now = trio.current_time()
        for claim, lease in self.ledger.assign(now):
            lines = b"".join(self._items.read(attempt.position) for attempt in lease.tries)
            self._sessions[Cid(claim)].outbox.put(Granted(lease, self.ledger.reserve_input(claim)), lines)
        self._timer.deadline = self.ledger.find_deadline(now)

    async def _assign_when_due(self) -> None:
        while True:
            with self._timer:
                await trio.sleep_forever()
            self._timer = trio.CancelScope()
            self._assign()

    async def _watch_crew(self) -> None:
        """Poll, because the clock is silent when a machine goes offline or a time passes."""
        while True:
            now = trio.current_time()
            self._crew.update(now)
            for claim, session in list(self._sessions.items()):
                if claim not in self._crew.claims or now > session.lost_at + RECONNECT_S_MAX:
                    self._dismiss(claim)
            self._awaited = self._awaited & self._crew.claims.keys() if now < self._recovery_ends_at else set()
            self.ledger.expect(self._crew.slots)
            for notice in self._crew.notices:
                self._add_notice(notice)
            self._assign()
            self._publish()
            if self._crew.problem:
                self._stop(self._crew.problem)
            if self._committer.journal.manifest.pauses and now > self._committed_at + PAUSE_COMMIT_INTERVAL_S:
                self._needs_commit.set()
            has_own_pilot = self._node.me in self._crew.claims.values()
            if self._node.local.is_winding_down and not has_own_pilot and not self._has_ended.is_set():
                raise TryLater("its machine is draining or stopping")
            await trio.sleep(CREW_INTERVAL_S)

    # -- commits and readers ------------------------------------------------------------------------------------------

    async def _commit_forever(self) -> None:
        while True:
            await self._needs_commit.wait()
            self._needs_commit = trio.Event()
            started_at = self._committed_at = trio.current_time()
            self._committer.journal.manifest.pauses = self.ledger.list_pauses(started_at)
            added = [line for row, _ in self._pending for line in row.added]
            reported = [(session, session.reported) for session in self._sessions.values()]
            self._append_pending()
            self._commit_pause = trio.CancelScope()
            self._assign()
            await self._committer.commit()
            self._readable = self._committer.committed
            if added:
                self.ledger.extend(added)
                self._assign()
            if (
                self._committer.has_lacked_copy
                and len(self._node.members.find_permanent_workers()) > 1
                and len(self._node.members.online) > 1
            ):
                self._add_notice(_SINGLE_COPY.format(self._node.members.get_name(self._node.me)))
            for session, serial in reported:
                session.outbox.put(Committed(serial))
            self._commits.notify()
            self._publish()
            with self._commit_pause:
                await trio.sleep(min(COMMIT_PAUSE_S_MAX, COMMIT_PAUSE_FACTOR * (trio.current_time() - started_at)))

    async def read(self, request: Read) -> Envelope:
        with self._commits.watch() as commits, trio.move_on_after(READ_WAIT_S_MAX):
            if request.follows and request.cursor.count == len(self._readable):
                await commits.wait()
        excerpt, records = self._readable.read(request.cursor)
        return Page(excerpt), b"".join(record.encode() for record in records)


def _restore_ledger(
    items: ItemList, journal: Journal, hosts: Hosts | None, now: float, *, is_successor: bool
) -> Ledger:
    """A successor waits for one interval, because the previous dispatcher may have started an item a moment ago."""
    plan = items.plan
    manifest = journal.manifest
    interval_s = max((1 / rate for rate in (plan.rate, plan.host_rate) if rate), default=0.0)
    starts_at = now + interval_s if is_successor and interval_s else -inf
    budget = plan.items_max - (manifest.done + manifest.failed - manifest.kept) if plan.items_max else inf
    ledger = Ledger(plan, bytes(journal.find_finished()), manifest.failed, starts_at, hosts, budget, items.inputs)
    ledger.is_halting = manifest.has_left_files
    for host, seconds in manifest.pauses.items():
        ledger.pause(host, seconds, now)
    return ledger


def _require_matching_verdicts(report: Report, records: dict[int, Record]) -> None:
    for position, verdict in report.verdicts.items():
        if position in records and bool(records[position].row.error) == (verdict is Verdict.SUCCEEDED):
            raise BadMessage("a record contradicts its verdict")
