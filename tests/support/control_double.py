"""An in-memory fake daemon for testing the control socket and its clients."""

import threading
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Generator
from contextlib import AbstractContextManager, asynccontextmanager, contextmanager
from dataclasses import replace
from importlib.metadata import version
from pathlib import Path

import trio

from coterie.api.routes.network import Reporting, Searching
from coterie.api.server import serve
from coterie.api.services import Services
from coterie.api.socket_file import control_socket
from coterie.cluster.audit_log import ServedJobs
from coterie.cluster.requests import RerunRequest, SubmitRequest
from coterie.cluster.runs.steps import without_summaries
from coterie.cluster.shared_blobs import SharedBlobs
from coterie.cluster.triggers.views import Triggers
from coterie.cluster.views import (
    ArtifactView,
    ClockView,
    EnvironmentView,
    FormerMemberView,
    InviteView,
    IsolationView,
    JobStepsView,
    JobView,
    MemberView,
    RunView,
    SharedInvitationView,
    StatusView,
    ValueView,
    VerifyView,
)
from coterie.dashboard.dashboard import Dashboard
from coterie.network.own_addresses import OwnAddress
from coterie.network.report import ConnectionsReport, NetworkReport
from coterie.retention.views import DiskView, FreedView, GoneView, KeptRunView, PartView, WorkflowSizeView
from coterie.system.changes import Changes
from coterie_protocols.errors import NotAllowed, NotFound, TryLater
from coterie_protocols.formats.unixfs import cid_of_file
from support.membership_double import MembershipDouble
from support.notify_double import NotifyDouble
from support.overview_double import OverviewDouble
from support.task_double import TaskDouble
from support.trigger_double import TriggerDouble

PEER = "12D3KooWDpJ7As7BWAwRMfu1VU2WCqNjvq387JEYKDBj4kx6nXTN"
OTHER = "12D3KooWQYhTNQdmr3ArTeUHRYzFg94BKyTkoWBDWez9kSCVe2Xo"
RUN = "abcdefghijklmnopqrstuvwxyz"
RUN_2 = "abcxefghijklmnopqrstuvwxyz"
SERVED_S_MAX = 60.0
T0 = "2026-11-21T12:00:00.000Z"
T1 = "2026-11-21T12:00:03.250Z"


def job(name: str, status: str = "success", **changes: object) -> JobView:
    started_at = None if status in ("waiting", "queued") else T0
    ended_at = None if started_at is None or status == "running" else T1
    view = JobView(name, name, "success", PEER, 1, started_at, ended_at, (), ("ubuntu-latest",), None, "", None, {})
    return replace(view, **{"status": status, **changes})


def run(run_id: str = RUN, status: str = "success", jobs: tuple[JobView, ...] = ()) -> RunView:
    ended_at = None if status in ("queued", "running") else T1
    view = RunView(run_id, "success", "ci.yml", "push", PEER, 3.0, "job", T0, ended_at, jobs or (job("build"),))
    return replace(view, status=status)


class ValuesDouble:
    """An in-memory store of secrets or variables, keyed by environment and name."""

    def __init__(self, shown: bool) -> None:
        self.held: dict[tuple[str, str], str] = {}
        self._shown = shown

    def list(self) -> tuple[ValueView, ...]:
        return tuple(self._view(*key) for key in sorted(self.held))

    def set(self, name: str, environment: str, value: str, repository: str = "") -> ValueView:
        assert not repository, "use a real ValueStore to test repository scopes"
        self.held[environment, name.upper()] = value
        return self._view(environment, name.upper())

    def remove(self, name: str, environment: str, repository: str = "") -> None:
        if self.held.pop((environment, name.upper()), None) is None:
            raise NotFound(f"no {name}")

    def _view(self, environment: str, name: str) -> ValueView:
        return ValueView(name, environment, T0, self.held[environment, name] if self._shown else None)


class EnvironmentsDouble:
    """An in-memory store of environment rules, keyed by repository and name."""

    def __init__(self) -> None:
        self.held: dict[tuple[str, str], EnvironmentView] = {}

    def list(self) -> tuple[EnvironmentView, ...]:
        return tuple(self.held.values())

    def set(self, wanted: EnvironmentView) -> EnvironmentView:
        self.held[wanted.repository, wanted.name.lower()] = wanted
        return wanted

    def remove(self, name: str, repository: str = "") -> None:
        if self.held.pop((repository, name.lower()), None) is None:
            raise NotFound(f"no {name}")


class DaemonDouble:
    """A daemon that responds with the state that the test has set. `notify` publishes a change to listeners."""

    def __init__(self) -> None:
        self.held = {RUN: run()}
        self.former_held: tuple[FormerMemberView, ...] = ()
        self.texts: dict[str, bytes] = {"build": b"2026-11-21T12:00:01.000Z hello\n"}
        self.submitted: list[SubmitRequest] = []
        self.sources: list[bytes] = []
        self.steps_held: tuple[JobStepsView, ...] = ()
        self.artifacts_held: dict[str, bytes] = {}
        self.cancelled: list[tuple[str, str]] = []
        self.repeated: list[tuple[str, RerunRequest]] = []
        self.secrets, self.variables = ValuesDouble(False), ValuesDouble(True)
        self.decided: list[tuple[str, str | None, bool, str]] = []
        self.asked: tuple[str, ...] = ()
        self.environments = EnvironmentsDouble()
        self.invited: list[object] = []
        self.stopped = 0
        self.admin = True
        self.problems: tuple[str, ...] = ()
        self.broken = False
        self.reading_logs = 0
        self.logs_fail_after: int | None = None
        self.log_grows = trio.Event()
        self.log_ended = False
        self.token: trio.lowlevel.TrioToken | None = None
        self.isolation: IsolationView | None = None
        self.news = Changes[str | None]()

    def status(self) -> StatusView:
        if self.broken:
            raise RuntimeError("a bug, on purpose")
        return StatusView(
            peer=PEER,
            name="alpha",
            coterie="bafyreigenesis",
            coterie_name="office",
            version=version("coterie"),
            pid=4242,
            uptime_s=3725.0,
            roles=("admin", "submit", "work"),
            labels=("linux", "x64"),
            slots=2,
            free=1,
            addresses=("/ip4/127.0.0.1/tcp/7411",),
            members=2,
            connected=1,
            events=1204,
            digest="3f2a9c" * 8,
            runs={"success": 1},
            running=(),
            data_dir="/var/lib/coterie",
            isolation=self.isolation,
            approvals=self.asked,
        )

    def members(self) -> tuple[MemberView, ...]:
        local = MemberView(PEER, "alpha", ("admin", "submit", "work"), ("linux",), 2, 1, "self", False, None, ())
        remote = replace(local, state="alive", connected=True, seen_s=1.5, ahead_s=0.2)
        return local, replace(remote, peer=OTHER, name="beta", roles=("work",))

    def shared_invitations(self) -> tuple[SharedInvitationView, ...]:
        return (SharedInvitationView(1, (PEER, OTHER)),)

    def former_members(self) -> tuple[FormerMemberView, ...]:
        return self.former_held

    def clock(self) -> ClockView:
        return ClockView("bafyreigenesis", ("bafyreihead",), {PEER: (7, "bafyreihead")}, "3f2a9c" * 8, 1204, 0)

    def runs(self, limit: int) -> tuple[RunView, ...]:
        return tuple(reversed(self.held.values()))[:limit]

    def run(self, prefix: str) -> RunView:
        matches = [view for run_id, view in self.held.items() if run_id.startswith(prefix)]
        if not matches:
            raise NotFound(f"no run begins with {prefix!r}", "list them with `coterie workflow list`")
        if len(matches) > 1:
            raise NotFound(f"{prefix!r} may be any of " + ", ".join(view.run for view in matches), "give more letters")
        return matches[0]

    async def steps(self, prefix: str, summaries: bool) -> tuple[JobStepsView, ...]:
        await trio.lowlevel.checkpoint()
        self.run(prefix)
        return self.steps_held if summaries else without_summaries(self.steps_held)

    def artifacts(self, prefix: str) -> tuple[ArtifactView, ...]:
        self.run(prefix)
        return tuple(ArtifactView(name, 7, len(data), cid_of_file(data)) for name, data in self.artifacts_held.items())

    @asynccontextmanager
    async def artifact(self, prefix: str, name: str) -> AsyncGenerator[AsyncIterator[bytes]]:
        self.run(prefix)
        if name not in self.artifacts_held:
            raise NotFound(f"the run has no artifact {name!r}")
        yield _once(self.artifacts_held[name])

    async def submit(self, request: SubmitRequest, source: Path | None = None) -> RunView:
        await trio.lowlevel.checkpoint()
        if not self.admin:
            raise NotAllowed("this peer may not submit", "ask an admin for the role `submit`")
        self.submitted.append(request)
        if source is not None:
            self.sources.append(await trio.Path(source).read_bytes())
        return self.held[RUN]

    async def rerun(self, prefix: str, request: RerunRequest) -> RunView:
        await trio.lowlevel.checkpoint()
        view = self.run(prefix)
        self.repeated.append((view.run, request))
        new_run = replace(run(RUN_2), rerun_of=view.run, run_attempt=2)
        self.held[RUN_2] = new_run
        return new_run

    async def cancel(self, prefix: str, reason: str) -> RunView:
        await trio.lowlevel.checkpoint()
        view = self.run(prefix)
        self.cancelled.append((view.run, reason))
        if view.status in ("queued", "running"):
            self.held[view.run] = replace(view, status="cancelled", ended_at=T1)
            self.news.tell(view.run)
        return self.held[view.run]

    async def keep(self, prefix: str, keep: bool) -> KeptRunView:
        await trio.lowlevel.checkpoint()
        return KeptRunView(self.run(prefix).run, keep)

    async def approve(self, prefix: str, job: str | None, reject: bool, comment: str) -> RunView:
        await trio.lowlevel.checkpoint()
        view = self.run(prefix)
        self.decided.append((view.run, job, reject, comment))
        return view

    def invite(self, roles: tuple[str, ...], labels: tuple[str, ...], uses: int, valid_s: float) -> InviteView:
        if not self.admin:
            raise NotAllowed("only an admin can invite", "ask an admin")
        self.invited.append((roles, labels, uses, valid_s))
        return InviteView("coterie-token", roles, labels, uses, T1)

    async def verify(self) -> VerifyView:
        return VerifyView(1204, "d" * 64, "d" * 64, self.problems)

    def kept(self, kind: str) -> ValuesDouble:
        return self.secrets if kind == "secrets" else self.variables

    def metrics(self) -> bytes:
        return b"# HELP coterie_events Events held\n"

    def changes(self) -> AbstractContextManager[AsyncIterator[str | None]]:
        return self.news.watch()

    def tell(self, change: str | None) -> None:
        """Publish a change from the test's thread."""
        self._call(lambda: self.news.tell(change))

    def put(self, view: RunView) -> None:
        """Store a run and notify listeners."""
        self.held[view.run] = view
        self.tell(view.run)

    @property
    def listeners(self) -> int:
        """The number of clients that listen for changes."""
        return len(self.news.watchers)

    def grow_log(self, name: str, text: bytes, ended: bool = False) -> None:
        """Append to a log and wake the clients that follow it."""

        def append() -> None:
            self.texts[name] = self.texts.get(name, b"") + text
            self.log_ended = ended
            self.log_grows.set()
            self.log_grows = trio.Event()

        self._call(append)

    def _call(self, change: Callable[[], None]) -> None:
        assert self.token is not None
        self.token.run_sync_soon(change)

    @asynccontextmanager
    async def logs(
        self, prefix: str, job: str, attempt: int | None, offset: int, follow: bool
    ) -> AsyncGenerator[AsyncIterator[bytes]]:
        self.run(prefix)
        if job not in self.texts:
            raise NotFound(f"no job {job!r}")
        self.reading_logs += 1
        try:
            yield self._read(job, offset, follow)
        finally:
            self.reading_logs -= 1

    async def _read(self, name: str, offset: int, follow: bool) -> AsyncIterator[bytes]:
        self._fail_now(0)
        while True:
            appended, finished = self.log_grows, self.log_ended
            if text := self.texts[name][offset:]:
                offset += len(text)
                yield text
                self._fail_now(1)
            if not follow or finished:
                return
            await appended.wait()

    def _fail_now(self, chunks_sent: int) -> None:
        if self.logs_fail_after == chunks_sent:
            self.logs_fail_after = None
            raise TryLater("the peer that has the log can't be reached")

    def stop(self) -> None:
        self.stopped += 1


class DiskDouble:
    """A fake disk service with one log that can be evicted."""

    def __init__(self) -> None:
        self.asked: list[tuple[int, bool]] = []
        self.found_bytes = 0

    async def usage(self) -> DiskView:
        await trio.lowlevel.checkpoint()
        parts = (PartView("logs", 3 * 2**20, "30 days", 1), PartView("clock", 2**20, ""))
        workflows = (WorkflowSizeView("ci.yml", 3 * 2**20),)
        return DiskView("/data", 2**30, 30.0, 2**28, parts, workflows, (RUN,), self.found_bytes)

    async def free(self, bytes_wanted: int, try_only: bool) -> FreedView:
        await trio.lowlevel.checkpoint()
        self.asked.append((bytes_wanted, try_only))
        return FreedView((GoneView(1, 3 * 2**20, "after 30 days"),) if bytes_wanted else ())


class NetworkDouble:
    """Returns a report that the test can replace. The default report describes a directly reachable peer."""

    def __init__(self) -> None:
        address = OwnAddress("/ip4/192.0.2.7/tcp/7411", "listened")
        connections = ConnectionsReport((OTHER,), 0)
        self.told = NetworkReport((address,), connections, None, None, None, None, None, None)

    def report(self) -> NetworkReport:
        return self.told


@contextmanager
def served(
    daemon: DaemonDouble,
    directory: Path,
    triggers: TriggerDouble | None = None,
    source_bytes_max: int = 1 << 20,
    searching: Searching | None = None,
    reporting: Reporting | None = None,
    blobs: SharedBlobs | None = None,
    has_group: bool = False,
    served_jobs: ServedJobs | None = None,
    tasks: TaskDouble | None = None,
    membership: MembershipDouble | None = None,
    page: Dashboard | None = None,
    notifying: NotifyDouble | None = None,
    disk: DiskDouble | None = None,
) -> Generator[Path]:
    """Serve the fake daemon on a real control socket in a separate thread, and yield the socket's path."""
    path = directory / "control.sock"
    with control_socket(path) as listener:
        ready = threading.Event()
        scopes: list[trio.CancelScope] = []

        async def main() -> None:
            with trio.move_on_after(SERVED_S_MAX) as cancel:
                daemon.token = trio.lowlevel.current_trio_token()
                scopes.append(cancel)
                ready.set()
                incoming = directory / "incoming"
                await serve(
                    listener,
                    daemon,
                    Services(
                        triggers=None if triggers is None else Triggers(triggers, triggers, triggers),
                        searching=searching,
                        reporting=reporting or NetworkDouble(),
                        blobs=blobs,
                        served=served_jobs,
                        tasks=tasks,
                        membership=membership,
                        page=page,
                        overview=OverviewDouble(daemon),
                        notifying=notifying,
                        disk=disk,
                    ),
                    incoming_dir=incoming,
                    source_bytes_max=source_bytes_max,
                    version=version("coterie"),
                    has_group=has_group,
                )

        thread = threading.Thread(target=lambda: trio.run(main))
        thread.start()
        assert ready.wait(10)
        try:
            yield path
        finally:
            assert daemon.token is not None
            daemon.token.run_sync_soon(scopes[0].cancel)
            thread.join(10)
            assert not thread.is_alive()


async def _once(data: bytes) -> AsyncIterator[bytes]:
    yield data
