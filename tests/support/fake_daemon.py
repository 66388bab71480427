"""An in-memory fake daemon for testing the control socket and its clients."""

import threading
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Generator
from contextlib import AbstractContextManager, asynccontextmanager, contextmanager
from dataclasses import replace
from importlib.metadata import version
from pathlib import Path

import trio

from coterie.api.routes.network import NetworkReporter, PeerDiscovery
from coterie.api.routing import Routes
from coterie.api.server import serve
from coterie.api.services import ApiExtensions, ApiServices
from coterie.api.socket_file import open_control_socket
from coterie.cluster.audit_log import JobAuditLog
from coterie.cluster.diagnosis.internals import ClockLogView, RankingView
from coterie.cluster.members.views import FormerMemberView, InviteView, MemberView, SharedInvitationView
from coterie.cluster.requests import RerunRequest, SubmitRequest
from coterie.cluster.retention.views import (
    DiskView,
    FreedRunView,
    FreedView,
    GoneView,
    KeptRunView,
    PartView,
    WorkflowSizeView,
)
from coterie.cluster.runs.steps import strip_summaries
from coterie.cluster.secrets.views import EnvironmentView, ValueView
from coterie.cluster.shared_blobs import SharedBlobs
from coterie.cluster.status_views import ClockView, IsolationView, StatusView, VerifyView
from coterie.cluster.tasks.views import TasksView
from coterie.cluster.triggers.polling_views import ReasonsView
from coterie.cluster.triggers.views import RegistrationsView, RepositoriesView, TriggerServices
from coterie.cluster.views import ArtifactView, CopiesView, JobStepsView, JobView, RunView
from coterie.engine.service.views import ExecutionsView
from coterie.features.dashboard.dashboard import Dashboard
from coterie.features.dashboard.routes import add_dashboard_routes
from coterie.features.migration.routes import add_migration_routes
from coterie.features.monitoring.routes import add_notification_routes, check_notifications
from coterie.node.network.own_addresses import OwnAddress
from coterie.node.network.report import ConnectionsReport, NetworkReport
from coterie.system.changes import ChangeNotifier
from coterie_protocols.errors import NotAllowed, NotFound, TryLater
from coterie_protocols.formats.unixfs import compute_file_cid
from support.fake_membership import FakeMembership
from support.fake_notifier import FakeNotifier
from support.fake_overview import FakeOverview
from support.fake_tasks import FakeTasks
from support.fake_triggers import FakeTriggers

PEER = "12D3KooWDpJ7As7BWAwRMfu1VU2WCqNjvq387JEYKDBj4kx6nXTN"
OTHER = "12D3KooWQYhTNQdmr3ArTeUHRYzFg94BKyTkoWBDWez9kSCVe2Xo"
RUN = "abcdefghijklmnopqrstuvwxyz"
RUN_2 = "abcxefghijklmnopqrstuvwxyz"
SERVED_S_MAX = 60.0
T0 = "2026-11-21T12:00:00.000Z"
T1 = "2026-11-21T12:00:03.250Z"


def make_job_view(name: str, status: str = "success", **changes: object) -> JobView:
    started_at = None if status in ("waiting", "queued") else T0
    ended_at = None if started_at is None or status == "running" else T1
    view = JobView(name, name, "success", PEER, 1, started_at, ended_at, (), ("ubuntu-latest",), None, "", None, {})
    return replace(view, **{"status": status, **changes})


def make_run_view(run_id: str = RUN, status: str = "success", jobs: tuple[JobView, ...] = ()) -> RunView:
    ended_at = None if status in ("queued", "running") else T1
    view = RunView(
        run_id, "success", "ci.yml", "push", PEER, 3.0, "job", T0, ended_at, jobs or (make_job_view("build"),)
    )
    return replace(view, status=status)


class FakeValueStore:
    """An in-memory store of secrets or variables, keyed by environment and name."""

    def __init__(self, reveal_values: bool) -> None:
        self.entries: dict[tuple[str, str], str] = {}
        self._reveal_values = reveal_values

    def list(self) -> tuple[ValueView, ...]:
        return tuple(self._make_view(*key) for key in sorted(self.entries))

    def set(self, name: str, environment: str, value: str, repository: str = "", public: bool = False) -> ValueView:
        assert not repository, "use a real ValueStore to test repository scopes"
        self.entries[environment, name.upper()] = value
        return self._make_view(environment, name.upper())

    def remove(self, name: str, environment: str, repository: str = "") -> None:
        if self.entries.pop((environment, name.upper()), None) is None:
            raise NotFound(f"no {name}")

    def _make_view(self, environment: str, name: str) -> ValueView:
        return ValueView(name, environment, T0, self.entries[environment, name] if self._reveal_values else None)


class FakeEnvironments:
    """An in-memory store of environment rules, keyed by repository and name."""

    def __init__(self) -> None:
        self.entries: dict[tuple[str, str], EnvironmentView] = {}

    def list(self) -> tuple[EnvironmentView, ...]:
        return tuple(self.entries.values())

    def set(self, environment: EnvironmentView) -> EnvironmentView:
        self.entries[environment.repository, environment.name.lower()] = environment
        return environment

    def remove(self, name: str, repository: str = "") -> None:
        if self.entries.pop((repository, name.lower()), None) is None:
            raise NotFound(f"no {name}")


class FakeDaemon:
    """A daemon that responds with the state that the test has set. `notify` publishes a change to listeners."""

    def __init__(self) -> None:
        self.run_views = {RUN: make_run_view()}
        self.former_member_views: tuple[FormerMemberView, ...] = ()
        self.job_logs: dict[str, bytes] = {"build": b"2026-11-21T12:00:01.000Z hello\n"}
        self.submitted: list[SubmitRequest] = []
        self.sources: list[bytes] = []
        self.job_steps: tuple[JobStepsView, ...] = ()
        self.artifact_contents: dict[str, bytes] = {}
        self.cancelled: list[tuple[str, str]] = []
        self.reruns: list[tuple[str, RerunRequest]] = []
        self.secrets, self.variables = FakeValueStore(False), FakeValueStore(True)
        self.decisions: list[tuple[str, str | None, bool, str]] = []
        self.pending_approvals: tuple[str, ...] = ()
        self.environments = FakeEnvironments()
        self.invitations: list[object] = []
        self.stop_count = 0
        self.admin = True
        self.problems: tuple[str, ...] = ()
        self.broken = False
        self.log_reader_count = 0
        self.logs_fail_after: int | None = None
        self.log_appended = trio.Event()
        self.log_finished = False
        self.token: trio.lowlevel.TrioToken | None = None
        self.isolation: IsolationView | None = None
        self.change_feed = ChangeNotifier[str | None]()

    def get_status(self) -> StatusView:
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
            approvals=self.pending_approvals,
        )

    def list_members(self) -> tuple[MemberView, ...]:
        local = MemberView(PEER, "alpha", ("admin", "submit", "work"), ("linux",), 2, 1, "self", False, None, ())
        remote = replace(local, state="alive", connected=True, seen_s=1.5, ahead_s=0.2)
        return local, replace(remote, peer=OTHER, name="beta", roles=("work",))

    def list_overused_invitations(self) -> tuple[SharedInvitationView, ...]:
        return (SharedInvitationView(1, (PEER, OTHER)),)

    def list_former_members(self) -> tuple[FormerMemberView, ...]:
        return self.former_member_views

    def get_clock_log(self, limit: int) -> ClockLogView:
        return ClockLogView(())

    def get_ranking(self, prefix: str, job: str) -> RankingView:
        return RankingView("", ())

    def get_clock(self) -> ClockView:
        return ClockView("bafyreigenesis", ("bafyreihead",), {PEER: (7, "bafyreihead")}, "3f2a9c" * 8, 1204, 0)

    def list_runs(self, limit: int) -> tuple[RunView, ...]:
        return tuple(reversed(self.run_views.values()))[:limit]

    def follow_run(self, run: str, cache: object) -> RunView:
        return self.run(run)

    def run(self, prefix: str) -> RunView:
        matches = [view for run_id, view in self.run_views.items() if run_id.startswith(prefix)]
        if not matches:
            raise NotFound(f"no run begins with {prefix!r}", "list them with `coterie list`")
        if len(matches) > 1:
            raise NotFound(f"{prefix!r} may be any of " + ", ".join(view.run for view in matches), "give more letters")
        return matches[0]

    async def fetch_steps(self, prefix: str, summaries: bool) -> tuple[JobStepsView, ...]:
        await trio.lowlevel.checkpoint()
        self.run(prefix)
        return self.job_steps if summaries else strip_summaries(self.job_steps)

    async def wait_for_copy(self, prefix: str) -> CopiesView:
        self.run(prefix)
        return CopiesView(is_needed=False, online=0, size_bytes=0, sent_bytes=0)

    async def list_artifacts(self, prefix: str, *, builds: bool = True) -> tuple[ArtifactView, ...]:
        self.run(prefix)
        return tuple(
            ArtifactView(name, 7, len(data), compute_file_cid(data)) for name, data in self.artifact_contents.items()
        )

    @asynccontextmanager
    async def open_artifact(self, prefix: str, name: str) -> AsyncGenerator[AsyncIterator[bytes]]:
        self.run(prefix)
        if name not in self.artifact_contents:
            raise NotFound(f"the run has no artifact {name!r}")
        yield _yield_once(self.artifact_contents[name])

    async def submit(self, request: SubmitRequest, source: Path | None = None) -> RunView:
        await trio.lowlevel.checkpoint()
        if not self.admin:
            raise NotAllowed("this peer may not submit", "ask an admin for the role `submit`")
        self.submitted.append(request)
        if source is not None:
            self.sources.append(await trio.Path(source).read_bytes())
        return self.run_views[RUN]

    async def rerun(self, prefix: str, request: RerunRequest) -> RunView:
        await trio.lowlevel.checkpoint()
        view = self.run(prefix)
        self.reruns.append((view.run, request))
        new_run = replace(make_run_view(RUN_2), rerun_of=view.run, run_attempt=2)
        self.run_views[RUN_2] = new_run
        return new_run

    async def cancel(self, prefix: str, reason: str) -> RunView:
        await trio.lowlevel.checkpoint()
        view = self.run(prefix)
        self.cancelled.append((view.run, reason))
        if view.status in ("queued", "running"):
            self.run_views[view.run] = replace(view, status="cancelled", ended_at=T1)
            self.change_feed.notify(view.run)
        return self.run_views[view.run]

    async def free_run(self, prefix: str) -> FreedRunView:
        await trio.lowlevel.checkpoint()
        return FreedRunView((self.run(prefix).run,))

    async def set_pinned(self, prefix: str, keep: bool) -> KeptRunView:
        await trio.lowlevel.checkpoint()
        return KeptRunView(self.run(prefix).run, keep)

    async def approve(self, prefix: str, job: str | None, reject: bool, comment: str) -> RunView:
        await trio.lowlevel.checkpoint()
        view = self.run(prefix)
        self.decisions.append((view.run, job, reject, comment))
        return view

    def invite(
        self, roles: tuple[str, ...], labels: tuple[str, ...], uses: int, valid_s: float, *, contact=""
    ) -> InviteView:
        if not self.admin:
            raise NotAllowed("only an admin can invite", "ask an admin")
        self.invitations.append((roles, labels, uses, valid_s))
        return InviteView("coterie-token", roles, labels, uses, T1)

    async def verify(self) -> VerifyView:
        return VerifyView(1204, "d" * 64, "d" * 64, self.problems)

    def get_value_store(self, kind: str) -> FakeValueStore:
        return self.secrets if kind == "secrets" else self.variables

    def render_metrics(self) -> bytes:
        return b"# HELP coterie_events Events held\n"

    def watch_changes(self) -> AbstractContextManager[AsyncIterator[str | None]]:
        return self.change_feed.watch()

    def notify(self, change: str | None) -> None:
        """Publish a change from the test's thread."""
        self._call_in_loop(lambda: self.change_feed.notify(change))

    def update_run(self, view: RunView) -> None:
        """Store a run and notify listeners."""
        self.run_views[view.run] = view
        self.notify(view.run)

    @property
    def listener_count(self) -> int:
        """The number of clients that listen for changes."""
        return len(self.change_feed.watchers)

    def append_log(self, name: str, text: bytes, finished: bool = False) -> None:
        """Append to a log and wake the clients that follow it."""

        def append() -> None:
            self.job_logs[name] = self.job_logs.get(name, b"") + text
            self.log_finished = finished
            self.log_appended.set()
            self.log_appended = trio.Event()

        self._call_in_loop(append)

    def _call_in_loop(self, change: Callable[[], None]) -> None:
        assert self.token is not None
        self.token.run_sync_soon(change)

    @asynccontextmanager
    async def open_log(
        self, prefix: str, job: str, attempt: int | None, offset: int, follow: bool
    ) -> AsyncGenerator[AsyncIterator[bytes]]:
        self.run(prefix)
        if job not in self.job_logs:
            raise NotFound(f"no job {job!r}")
        self.log_reader_count += 1
        try:
            yield self._read_log(job, offset, follow)
        finally:
            self.log_reader_count -= 1

    async def _read_log(self, name: str, offset: int, follow: bool) -> AsyncIterator[bytes]:
        self._inject_log_failure(0)
        while True:
            appended, finished = self.log_appended, self.log_finished
            if text := self.job_logs[name][offset:]:
                offset += len(text)
                yield text
                self._inject_log_failure(1)
            if not follow or finished:
                return
            await appended.wait()

    def _inject_log_failure(self, chunks_sent: int) -> None:
        if self.logs_fail_after == chunks_sent:
            self.logs_fail_after = None
            raise TryLater("the peer that has the log can't be reached")

    def stop(self) -> None:
        self.stop_count += 1


class FakeDisk:
    """A fake disk service with one log that can be evicted."""

    def __init__(self) -> None:
        self.requests: list[tuple[int, bool]] = []
        self.found_bytes = 0

    async def measure_usage(self) -> DiskView:
        await trio.lowlevel.checkpoint()
        parts = (PartView("logs", 3 * 2**20, "30 days", 1), PartView("clock", 2**20, ""))
        workflows = (WorkflowSizeView("ci.yml", 3 * 2**20),)
        return DiskView("/data", 2**30, 30.0, 2**28, parts, workflows, (RUN,), self.found_bytes)

    async def free(self, target_bytes: int, dry_run: bool) -> FreedView:
        await trio.lowlevel.checkpoint()
        self.requests.append((target_bytes, dry_run))
        return FreedView((GoneView(1, 3 * 2**20, "after 30 days"),) if target_bytes else ())


class FakeNetworkReporter:
    """Returns a report that the test can replace. The default report describes a directly reachable peer."""

    def __init__(self) -> None:
        address = OwnAddress("/ip4/192.0.2.7/tcp/7411", "listened")
        connections = ConnectionsReport((OTHER,), 0)
        self.current_report = NetworkReport((address,), connections, None, None, None, None, None, None)

    def report(self) -> NetworkReport:
        return self.current_report

    async def recheck(self) -> None:
        await trio.lowlevel.checkpoint()


def build_extensions(dashboard=None, notifier=None, migrations=None) -> ApiExtensions:
    """Return what the features would add to the API, for those whose service is given."""
    extensions = ApiExtensions()
    if dashboard is not None:
        add_dashboard_routes(extensions.routes, dashboard)
        extensions.servers.append(dashboard.run)
    if notifier is not None:
        add_notification_routes(extensions.routes, notifier)
        extensions.checks.append(lambda: check_notifications(notifier.status()))
    if migrations is not None:
        add_migration_routes(extensions.routes, migrations)
    return extensions


def add_empty_lists(routes: Routes) -> None:
    """Answer for the services that every real daemon has. The routes of a service that is present come first."""

    @routes.get("/v1/executions")
    async def list_executions() -> ExecutionsView:
        return ExecutionsView(())

    @routes.get("/v1/registrations")
    async def list_registrations() -> RegistrationsView:
        return RegistrationsView(())

    @routes.get("/v1/repositories")
    async def list_repositories() -> RepositoriesView:
        return RepositoriesView(())

    @routes.get("/v1/tasks")
    async def list_tasks() -> TasksView:
        return TasksView(())

    @routes.get("/v1/reasons")
    async def list_reasons() -> ReasonsView:
        return ReasonsView(())


@contextmanager
def serve_fake_daemon(
    daemon: FakeDaemon,
    directory: Path,
    triggers: FakeTriggers | None = None,
    source_bytes_max: int = 1 << 20,
    searcher: PeerDiscovery | None = None,
    reporter: NetworkReporter | None = None,
    blobs: SharedBlobs | None = None,
    has_group: bool = False,
    audit_log: JobAuditLog | None = None,
    tasks: FakeTasks | None = None,
    membership: FakeMembership | None = None,
    dashboard: Dashboard | None = None,
    notifier: FakeNotifier | None = None,
    disk: FakeDisk | None = None,
) -> Generator[Path]:
    """Serve the fake daemon on a real control socket in a separate thread, and yield the socket's path."""
    path = directory / "control.sock"
    extensions = build_extensions(dashboard, notifier, triggers)
    add_empty_lists(extensions.routes)
    with open_control_socket(path) as listener:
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
                    ApiServices(
                        triggers=None if triggers is None else TriggerServices(*[triggers] * 4),
                        discovery=searcher,
                        network_reporter=reporter or FakeNetworkReporter(),
                        blobs=blobs,
                        audit_log=audit_log,
                        tasks=tasks,
                        membership=membership,
                        overview=FakeOverview(daemon),
                        extensions=extensions,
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


async def _yield_once(data: bytes) -> AsyncIterator[bytes]:
    yield data
