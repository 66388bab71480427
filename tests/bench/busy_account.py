"""One machine that reports on many repositories with one account, on the fake GitHub and in virtual time.

The peer, the reporters, the senders and the API client are real. Jobs only sleep, and the runs are submitted as a
poller would submit them.
"""

from collections.abc import AsyncGenerator, Callable, Iterable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from math import inf
from typing import Final

import httpx
import trio

from coterie.cluster.repository_records import save_repository, update_notes
from coterie.cluster.view_builders import build_run_view
from coterie.cluster.views import JobStepsView, RunView
from coterie.forge.credentials.tokens import Token
from coterie.forge.hosts import apply_kind, parse_host
from coterie.forge.reporting.accounts import ReportingAccounts
from coterie.forge.reporting.commit_runs import Commit
from coterie.forge.reporting.duties import RepositoryDuty
from coterie.forge.reporting.reporter import CommitReporter
from coterie.forge.reporting.senders import ReportSender
from coterie.forge.sync.added_poller import POLLERS, READY
from coterie.node.ports.tasks import LogWriter
from coterie.system.changes import Watcher
from coterie_protocols.clock.ops import RunFacts, RunId, Submit, TaskSpec, TriggerKey
from coterie_protocols.clock.provenance import Provenance
from coterie_protocols.effects import StartTask
from coterie_protocols.scheduling.repositories import Repository, build_topic
from coterie_protocols.stimuli import TaskResult
from support.fake_forge.apps import create_app
from support.fake_forge.forge import FakeForge, make_error_reply
from support.local_singleton_tasks import LocalSingletonTasks
from support.peer_harness import WALL_MS, PeerHarness

JOBS: Final = {"lint": 40.0, "docs": 70.0, "build": 110.0, "test": 180.0}
"""The seconds that each job of an ordinary run takes."""
REQUIRED: Final = ("lint", "test")
MATRIX: Final = {f"matrix ({number})": 15.0 for number in range(256)}
LATENCY_S: Final = 0.2
IDLE_TICK_S: Final = 60.0
TOKEN: Final = Token("token", "the benchmark")


@dataclass(frozen=True, slots=True)
class Push:
    repository: str
    sha: str
    run: RunId
    jobs: Mapping[str, float]


class _Peer(PeerHarness):
    """A peer whose system time follows the virtual clock."""

    wall_ms = property(lambda _: WALL_MS + int(trio.current_time() * 1000), lambda *_: None)


class _Reporter(CommitReporter):
    """A reporter that sees only its own runs change, and ticks rarely while none does.

    That saves CPU time, and can only add delay.
    """

    own_changes: Watcher[RunId | None]

    async def _wait_for_tick(self, changes: Watcher[RunId | None]) -> Iterable[RunId | None]:
        with trio.move_on_after(IDLE_TICK_S):
            await self.own_changes.wait()
        return await super()._wait_for_tick(self.own_changes)


class BusyAccount:
    """The machine and its forge. Times are seconds on the virtual clock."""

    def __init__(self, *, as_app: bool = False) -> None:
        self.forge = FakeForge(clock=lambda: self.harness.wall_ms / 1000)
        self.forge.description.find_template = lambda _: ""  # the senders' tests validate the requests
        self.app = create_app(self.forge) if as_app else None
        self.harness = _Peer(slots=64)
        self.harness.runner.work = self._work
        self.node = self.harness.peer.node
        self.unreadable: set[str] = set()
        """The repositories whose branch rules the account may not read."""
        self.pushes: dict[RunId, Push] = {}
        self.reporters: dict[str, _Reporter] = {}
        self.ended_at: dict[tuple[RunId, str], float] = {}
        self.refusals = 0
        """The number of requests that exceeded one of the forge's limits."""
        self._written_at: dict[tuple[str, str], float] = {}
        self._records: dict[str, Repository] = {}
        self._transport = self.forge.make_transport()

    @asynccontextmanager
    async def start(self) -> AsyncGenerator[None]:
        http = httpx.AsyncClient(transport=httpx.MockTransport(self._handle), headers={"User-Agent": "coterie"})
        self.host = apply_kind(parse_host(self.forge.url, self.forge.get_environment()), "github")
        self.host = replace(self.host, name="github.com")
        self.accounts = ReportingAccounts(http, {}, self.app)
        async with http, self.harness.start() as self._nursery:
            self._nursery.start_soon(self._wake_reporters)
            yield

    async def add(self, name: str, required: Iterable[str] = REQUIRED, *, is_reported: bool = True) -> None:
        """Add a repository whose default branch requires these jobs."""
        checks = [{"context": format_context(job), "app_id": None} for job in required]
        self.forge.state.push(name, {}, protection=checks or None)
        record = self._records[name] = Repository(
            f"{len(self._records):016x}", f"github.com/{name}", "added", "github", name
        )
        await save_repository(self.node, record)
        await update_notes(self.node, build_topic(record.id, POLLERS), {self.node.me: READY})
        if is_reported:
            duty = RepositoryDuty(self.node, record.id)
            reporter = self.reporters[name] = _Reporter(self.node, self, duty, LocalSingletonTasks(), self.get_sender)
            reporter.own_changes = Watcher()
            self._nursery.start_soon(reporter.run)

    async def push(self, name: str, jobs: Mapping[str, float] = JOBS) -> Push:
        """Start the run of a new commit. A job whose name starts with `failing` fails."""
        record, sha = self._records[name], self.forge.state.push(name, {}).commit
        provenance = Provenance(record.id, "github", is_added=True, is_fetched=True)
        tasks = tuple(TaskSpec(job, job.partition(" ")[0], (), ()) for job in jobs)
        submit = replace(
            Submit("ci.yml", "push", self.harness.store_blob(), None, {}, 3.0, "job", "normal", 0, tasks),
            facts=RunFacts(record.name, "refs/heads/main", provenance=provenance),
            trigger_key=TriggerKey(f"{name}:.github/workflows/ci.yml", f"push/refs/heads/main/{sha}"),
        )
        run = await self.node.submit(submit)
        self.pushes[run] = Push(name, sha, run, jobs)
        if name in self.reporters:
            self.reporters[name].own_changes.notify([run])
        return self.pushes[run]

    def get_states(self, push: Push) -> dict[str, str]:
        """Return the state that the forge shows for each job, and under "" for the summary."""
        repo = self.forge.state.repos[push.repository]
        states = {item["context"]: item["state"] for item in repo.statuses if item["sha"] == push.sha}
        states |= {
            item["name"]: item.get("conclusion", "pending") for item in repo.checks if item["head_sha"] == push.sha
        }
        return {context.partition(" / ")[2]: state for context, state in states.items()}

    def get_delay_s(self, push: Push, job: str) -> float:
        """Return the time from the end of a job, or of the run for "", to its result on the forge, or infinity."""
        if self.get_states(push).get(job, "pending") == "pending":
            return inf
        ended_at = max(self.ended_at[push.run, other] for other in ([job] if job else push.jobs))
        return self._written_at[push.sha, format_context(job)] - ended_at

    def run(self, prefix: str) -> RunView:
        run = self.node.runs.get(RunId(prefix))
        assert run is not None
        return build_run_view(self.harness.replica, run, {})

    async def fetch_steps(self, prefix: str, summaries: bool) -> tuple[JobStepsView, ...]:
        return ()

    async def get_sender(self, commit: Commit) -> ReportSender:
        return await self.accounts.get_host_sender(self.host, commit, TOKEN)

    async def _wake_reporters(self) -> None:
        with self.node.changes.watch() as changes:
            async for run in changes:
                if run in self.pushes and (reporter := self.reporters.get(self.pushes[run].repository)):
                    reporter.own_changes.notify([run])

    async def _work(self, task: StartTask, log: LogWriter, report: Callable[[str], None]) -> TaskResult:
        started_ms = self.harness.wall_ms
        await trio.sleep(1)  # until `push` has recorded the run
        await trio.sleep(self.pushes[task.run].jobs[task.task] - 1)
        self.ended_at[task.run, task.task] = trio.current_time()
        status = "failure" if task.task.startswith("failing") else "success"
        return TaskResult(status, started_ms=started_ms, ended_ms=self.harness.wall_ms)

    async def _handle(self, request: httpx.Request) -> httpx.Response:
        await trio.sleep(LATENCY_S)
        name, _, route = request.url.path.partition("/repos/")[2].rpartition("/")
        if route == "branches" and name in self.unreadable:
            self.forge.queued_replies.append(make_error_reply(403, "Resource not accessible by personal access token"))
        response = await self._transport.handle_async_request(request)
        self.refusals += response.status_code == 403 and "rate limit" in response.text
        if request.method != "GET" and response.is_success:
            repo = self.forge.state.repos.get(name.removesuffix("/statuses").removesuffix("/check-runs"))
            if repo is not None and "/statuses/" in request.url.path:
                self._written_at[route, repo.statuses[-1]["context"]] = trio.current_time()
            elif repo is not None and "/check-runs" in request.url.path:
                check = repo.checks[int(route) - 1 if route.isdecimal() else -1]
                self._written_at[check["head_sha"], check["name"]] = trio.current_time()
        return response


def format_context(job: str) -> str:
    return f"coterie: ci.yml / {job}" if job else "coterie: ci.yml"
