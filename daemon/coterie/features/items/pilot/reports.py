"""What a pilot has to tell a dispatcher again if its stream breaks, or if the dispatcher is replaced."""

from collections import deque
from dataclasses import dataclass, field, replace

from coterie.features.items.ledger.leases import Lease, Retry, Step, Verdict
from coterie.features.items.messages import Notice, Outbox, Report, Request
from coterie.lists.opened import OpenedFiles
from coterie.lists.records import Record


@dataclass(slots=True)
class Progress:
    """A lease, and what its lane has produced since the last report on it."""

    lease: Lease
    lines: list[bytes]
    """The items of its tries, as the list has them."""
    unreported: set[int]
    """The positions that the ledger still counts as this lane's."""
    verdicts: dict[int, Verdict] = field(default_factory=dict[int, Verdict])
    records: list[Record] = field(default_factory=list[Record])
    pauses: dict[int, float] = field(default_factory=dict[int, float])
    retries: dict[int, Retry] = field(default_factory=dict[int, Retry])
    is_cut_short: bool = False
    """Whether tries that have no verdict may have started."""

    @property
    def has_blobs(self) -> bool:
        """Whether its next report has to wait for copies."""
        return any(record.row.archive_key for record in self.records)


@dataclass(frozen=True, slots=True)
class _Sent:
    lease: Lease
    report: Report
    data: bytes


class Reports:
    """Messages go to `outbox`. While there is no stream, nobody reads it, and `replay` then fills a new one.

    `version` is that of the list.
    """

    def __init__(self, version: int) -> None:
        self.is_positional = version == 1
        self.outbox = Outbox()
        self.requests: dict[int, Request] = {}
        """The unanswered ones, by their numbers."""
        self.active: dict[int, Progress] = {}
        """The leases whose last report is still to come, by request."""
        self.opened = OpenedFiles()
        """The executor adds what a try has opened before it adds the try's verdict."""
        self._opened_count = 0
        """How many of those are in `outbox`, or have left it."""
        self._uncommitted = deque[_Sent]()
        self._notices: dict[str, Notice] = {}
        self._serial = 0

    @property
    def is_settled(self) -> bool:
        return not self.active and not self._uncommitted

    def request(self, lane: int) -> int:
        self._serial += 1
        self.requests[self._serial] = Request(lane, self._serial)
        self.outbox.put(self.requests[self._serial])
        return self._serial

    def begin(self, lease: Lease, lines: list[bytes]) -> Progress:
        del self.requests[lease.request]
        progress = self.active[lease.request] = Progress(lease, lines, {attempt.position for attempt in lease.tries})
        return progress

    def report(self, progress: Progress, running: int | None = None) -> None:
        """Give back all tries that have no verdict, except the one that is `running`."""
        lease = progress.lease
        self._serial += 1
        closes_group = lease.step is Step.CLOSE_GROUP and bool(progress.records)
        report = Report(
            self._serial,
            lease.request,
            progress.verdicts,
            running,
            closes_group,
            progress.pauses,
            progress.retries,
            progress.is_cut_short,
        )
        records = (Record(row._replace(is_positional=self.is_positional), data) for row, data in progress.records)
        data = b"".join(record.encode() for record in records)
        self._uncommitted.append(_Sent(lease, report, data))
        self._send(report, data)
        progress.verdicts = {}
        progress.records = []
        progress.pauses = {}
        progress.retries = {}
        progress.unreported &= {running}
        if running is None:
            del self.active[lease.request]

    def _send(self, report: Report, data: bytes) -> None:
        opened = self.opened.list_from(self._opened_count)
        self._opened_count += len(opened or ())
        self.outbox.put(report if opened is None else replace(report, opened=opened), data)

    def notify(self, notice: Notice) -> None:
        if notice.topic not in self._notices:
            self._notices[notice.topic] = notice
            self.outbox.put(notice)

    def confirm(self, serial: int) -> None:
        while self._uncommitted and self._uncommitted[0].report.serial <= serial:
            self._uncommitted.popleft()

    def list_leases(self) -> tuple[Lease, ...]:
        """Return the leases that a dispatcher needs to make sense of the replay, without what was given back."""
        leases = {request: progress.lease for request, progress in self.active.items()}
        positions = {request: set(progress.unreported) for request, progress in self.active.items()}
        for sent in self._uncommitted:
            leases[sent.lease.request] = sent.lease
            positions.setdefault(sent.lease.request, set()).update(sent.report.verdicts)
        return tuple(
            replace(lease, tries=tuple(attempt for attempt in lease.tries if attempt.position in positions[request]))
            for request, lease in leases.items()
        )

    def replay(self) -> None:
        """All opened files are named again, because the next dispatcher may have restored an older journal."""
        self._opened_count = 0
        self.outbox = Outbox()
        for notice in self._notices.values():
            self.outbox.put(notice)
        for sent in self._uncommitted:
            self._send(sent.report, sent.data)
        for request in self.requests.values():
            self.outbox.put(request)
