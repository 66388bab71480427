"""Runs individual jobs on this machine, each in a separate workspace."""

import json
import platform
import re
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

import trio

from coterie.ports.tasks import ArtifactStore, LogWriter
from coterie.runner.actions.action_finder import ActionFinder, is_program
from coterie.runner.actions.action_sources import ActionSources
from coterie.runner.containers.engine import Choice
from coterie.runner.containers.engines import Engines
from coterie.runner.containers.job_containers import JobSetup, job_containers
from coterie.runner.files.exchange import ExchangeFolder
from coterie.runner.jobs.cancellation import Cancellation
from coterie.runner.jobs.contexts import NEEDS_FILE, JobAttempt, Setting, condition_contexts, needs_context
from coterie.runner.jobs.job import JobLimits, JobOutcome, JobRun
from coterie.runner.jobs.job_state import GuardedArtifactStore, JobTools
from coterie.runner.jobs.surroundings import furnish, steps_environment
from coterie.runner.output.masks import MaskedLog
from coterie.runner.output.step_records import StepEnd, ignore_step_end
from coterie.runner.steps.conditions import decide, needs_functions
from coterie.runner.steps.step_use import JobStepFailed
from coterie.sandbox.isolation.control_groups import ControlGroups, find_control_groups
from coterie.sandbox.isolation.isolation import Confinement, Isolation, IsolationSettings, Limits, confinement_for
from coterie.sandbox.isolation.isolation_trial import find_isolation
from coterie.sandbox.isolation.job_processes import CannotStart, Grace, JobProcesses, job_processes
from coterie.sandbox.isolation.kept_trial import KeptTrial
from coterie.sandbox.isolation.known_causes import known_causes
from coterie.sandbox.isolation.owned_machine import OwnedMachine
from coterie.sandbox.isolation.supervisors import Supervisors
from coterie.sandbox.processes.tracking import tracking_prefix
from coterie.sandbox.workspace import Removal, Workspace, Workspaces, link_by_name, make_workspace
from coterie_protocols.names import OFFLINE_LABEL, Status
from coterie_protocols.policy import EVERYTHING, Policy
from coterie_protocols.workflow.expressions import ExpressionError
from coterie_protocols.workflow.model import PlannedJob, Submission

if TYPE_CHECKING:
    from coterie.runner.service import ToolkitService

ENV_PASSED: Final = (
    *("PATH", "LANG", "LC_ALL", "LC_CTYPE", "TZ", "USER", "LOGNAME", "SHELL"),
    # Proxy and CA settings: behind a proxy with a private CA, most tools fail without them.
    *("http_proxy", "https_proxy", "no_proxy", "all_proxy", "HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY", "ALL_PROXY"),
    *("SSL_CERT_FILE", "SSL_CERT_DIR", "NODE_EXTRA_CA_CERTS", "REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE"),
    *("GIT_SSL_CAINFO", "PIP_CERT", "AWS_CA_BUNDLE"),
)
_OF_ROOT: Final = re.compile(r"\b(?:sudo|apt|apt-get|corepack)\b|\.sh\b")
SEARCH_PATH: Final = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


@dataclass(frozen=True, slots=True)
class RunnerSettings:
    """The settings for tasks on this machine. `env` is the part of the host environment that steps inherit."""

    name: str = "coterie"
    env: Mapping[str, str] = field(default_factory=dict[str, str])
    grace: Grace = field(default_factory=Grace)
    limits: JobLimits = field(default_factory=JobLimits)
    keep_failed: bool = False
    jobs_max: int = 2
    isolation: IsolationSettings = field(default_factory=IsolationSettings)
    job_limits: Limits = field(default_factory=Limits)
    actions: ActionSources = field(default_factory=ActionSources)
    containers: Choice = "auto"
    niceness: int = 0
    """The niceness increment of steps, relative to this process."""
    policy: Policy = EVERYTHING
    on_job: "Callable[[JobWork], None]" = lambda _: None
    """Called for each job before its first step."""


@dataclass(frozen=True, slots=True)
class JobWork:
    """A job to run, with its per-job dependencies. `source` is the tar file of the submitted tree."""

    setting: Setting
    job: PlannedJob
    source: Path | None
    store: ArtifactStore
    log: LogWriter
    report: Callable[[str, int], None]
    on_step: Callable[[StepEnd], None] = ignore_step_end
    cancellation: Cancellation = field(default_factory=Cancellation)


_ENDED: Final[Mapping[Status, str]] = {"failure": "failed", "cancelled": "was cancelled", "skipped": "was skipped"}


class JobRunner:
    """Runs jobs under `work_dir`.

    `leaves_large` is passed on to the workspace cleanup. `probe_cache` stores the result of the isolation probe.
    """

    def __init__(
        self, work_dir: Path, settings: RunnerSettings, leaves_large: bool = False, trial: KeptTrial | None = None
    ) -> None:
        self.settings = settings
        self._work_dir = work_dir
        self._workspaces = Workspaces(work_dir)
        self._removal = Removal(work_dir, leaves_large)
        self._groups = ControlGroups({}) if settings.job_limits == Limits() else find_control_groups()
        self.tracking = tracking_prefix(work_dir)
        self.supervisors = Supervisors(self.tracking, settings.niceness)
        self.engines = Engines(settings.containers)
        self._finding = trio.Lock()
        self._isolation: Isolation | None = None
        self._trial = trial
        self._machine = OwnedMachine()
        self._env = steps_environment(settings.env)

    @asynccontextmanager
    async def ready(self) -> AsyncGenerator[Isolation]:
        """Detect the isolation level and keep supervisors ready, which saves each job a Python startup.

        Raise IsolationFailed if the required isolation is unavailable.
        """
        async with self.supervisors.held():
            isolation = await self._find_isolation()
            async with self._removal.in_background(), trio.open_nursery() as nursery:
                nursery.start_soon(self.engines.tidy)
                yield isolation
                nursery.cancel_scope.cancel()

    async def clean(self) -> None:
        """Remove the files that jobs of an earlier process left behind. Large ones are removed during `prepare`."""
        for leftover in self._work_dir.iterdir():
            await self._removal.remove_leftover(leftover)

    async def _find_isolation(self) -> Isolation:
        """Return the available isolation level, detecting it on first use."""
        async with self._finding:
            if self._isolation is None:
                settings = self.settings.isolation
                confinement = confinement_for(settings, self._work_dir, self.settings.env.get("PATH", ""))
                self._isolation = await find_isolation(
                    settings, confinement, self.supervisors, self._work_dir, self._trial
                )
        return self._isolation

    def setting(self, task: JobAttempt, submission: Submission) -> Setting:
        """Return the configuration of the attempt `task`. `run` adds the workspace."""
        return Setting(
            task=task,
            submission=submission,
            workspace=Workspace(self._work_dir),
            peer_name=self.settings.name,
            base_env=self._env,
        )

    async def run(self, request: JobWork) -> JobOutcome:
        """Run the job. No process or file remains after it returns or is cancelled. Raise DiskFailed on disk errors."""
        with self._workspaces.one() as workspace:
            store = GuardedArtifactStore(request.store, request.setting.masker)
            return await self._run_in(
                replace(request, setting=replace(request.setting, workspace=workspace), store=store)
            )

    async def _run_in(self, request: JobWork) -> JobOutcome:
        config, workspace = request.setting, request.setting.workspace
        outcome = JobOutcome("cancelled")
        try:
            make_workspace(workspace)
            (workspace.files / "event.json").write_text(json.dumps(config.submission.payload), encoding="utf-8")
            (workspace.files / NEEDS_FILE).write_text(json.dumps(needs_context(config.task.needs)), encoding="utf-8")
            outcome = await self._run_steps(request)
        finally:
            if not (self.settings.keep_failed and outcome.status == "failure"):
                await self._removal.remove(workspace)
        return outcome

    async def _run_steps(self, request: JobWork) -> JobOutcome:
        self.settings.on_job(request)
        settings, log = self.settings, MaskedLog(request.log, request.setting.masker)
        log.line(f"Job {request.job.id} on {settings.name} ({platform.system()} {platform.machine()})")
        actions = ActionFinder(
            settings.actions,
            request.setting.workspace,
            log.line,
            settings.policy,
            request.source,
            request.setting.submission.plan.file,
        )
        isolation = await self._find_isolation()
        if _may_ask_for_root(request.job, settings.actions):
            isolation = await self._machine.below(isolation, self.supervisors, self._work_dir, log.line)
        log.line(f"Isolation: {isolation}")
        if isolation.problem:
            log.line(
                f"Not isolated: steps have all the privileges of the user who runs coterie. Fix: {isolation.remedy}"
            )
        repository = request.setting.submission.git.get("repository", "")
        env = furnish(request.setting.workspace, request.setting.base_env, isolation.confinement)
        link_by_name(request.setting.workspace, repository)
        request = replace(request, setting=replace(request.setting, base_env=env))
        online = settings.policy.network == "any" and OFFLINE_LABEL not in map(str.lower, request.job.labels)
        confinement = isolation.of_job(request.setting.workspace, settings.job_limits, network=online)
        log.line(f"Network: {confinement.reach}")
        with (
            ExchangeFolder(request.setting.workspace.files) as exchange,
            self._groups.one(request.setting.workspace.root.name, settings.job_limits) as group,
        ):
            confinement = replace(confinement, groups=group.joins, events=group.events)
            # The container engine's clients are subject to the job's disk quota, but are otherwise trusted.
            engine_confinement = Confinement(folder=confinement.folder, limits=Limits(disk=settings.job_limits.disk))
            setup = JobSetup(
                repository=repository,
                workspace=request.setting.workspace,
                exchange=exchange,
                write=log.line,
                level=isolation.level,
                limits=settings.job_limits,
                network=confinement.network,
                own_network=confinement.network and confinement.gateway is not None,
            )
            async with (
                job_processes(self.supervisors, settings.grace, confinement) as processes,
                _service_for(request, settings, partial(_open_port, processes), isolation.level) as service,
                job_containers(
                    self.engines,
                    setup,
                    lambda: job_processes(self.supervisors, settings.grace, engine_confinement),
                    partial(_open_port, processes),
                ) as containers,
            ):
                tools = JobTools(
                    processes=processes,
                    containers=containers,
                    exchange=exchange,
                    actions=actions,
                    store=request.store,
                    service=service,
                    source=request.source,
                    log=log,
                    report=request.report,
                    on_step=request.on_step,
                    cancellation=request.cancellation,
                    causes=known_causes(confinement),
                )
                outcome = await JobRun(request.setting, request.job, tools, settings.limits).run()
        if self._trial is not None and self._isolation is not None and not self._isolation.refused:
            self._trial.keep(self._isolation.confinement)
        outcome.reason = request.setting.masker.mask(outcome.reason)
        if processes.orphans_killed:
            log.line(f"Killed {processes.orphans_killed} orphaned processes.")
        return outcome


def _may_ask_for_root(job: PlannedJob, sources: ActionSources) -> bool:
    """Return whether a step names a program that needs root, or runs a script, action or runner that might."""
    scripts = (step.run for step in job.steps if step.run)
    actions = (step.uses for step in job.steps if step.uses)
    return any(map(_OF_ROOT.search, scripts)) or any(
        is_program(action, sources) or action.startswith("coterie/runner@") for action in actions
    )


async def _open_port(processes: JobProcesses, port: int, job_port: int = 0) -> None:
    try:
        await processes.open_port(port, job_port)
    except CannotStart as error:
        raise JobStepFailed(str(error)) from None


def _service_for(
    request: JobWork, settings: RunnerSettings, open_port: Callable[[int], Awaitable[None]], level: str
) -> "AbstractAsyncContextManager[ToolkitService | None]":
    """Return the context manager of the toolkit service, or a null context if no action can use the service.

    Its directory is next to the workspace, so the job can write to it only through the service. Uploads have a separate
    quota equal to the job's disk limit.
    """
    if not any(step.uses and is_program(step.uses, settings.actions) for step in request.job.steps):
        return nullcontext()
    from coterie.runner.caches import scopes_of
    from coterie.runner.service import ToolkitService, reachable_address
    from coterie.runner.service.storage import UPLOAD_BYTES_MAX

    config = request.setting
    directory = config.workspace.root.with_suffix(".service")
    scopes = scopes_of(config.submission)
    bytes_max = settings.job_limits.disk or UPLOAD_BYTES_MAX
    task = config.task
    return ToolkitService(
        *(request.store, directory, task.run, task.task, scopes, bytes_max, open_port),
        is_secret=config.masker.holds,
        address=reachable_address(level),
    ).opened()


def skipped(config: Setting, job: PlannedJob, cancelled: bool = False) -> JobOutcome | None:
    """Evaluate a job's `if`. Return None if the job should run, otherwise its outcome.

    `cancelled` indicates whether the run has been cancelled.
    """
    needs = config.task.needs
    results: dict[str, Status] = {**config.task.ancestors, **{key: need.result for key, need in needs.items()}}
    try:
        decision = decide(job.if_, condition_contexts(config, job.job), needs_functions(results, cancelled))
    except ExpressionError as error:
        return JobOutcome("failure", f"if: {error}")
    if decision.holds:
        return None
    missing = [f"{key} {_ENDED[result]}" for key, result in results.items() if result in _ENDED]
    return JobOutcome("skipped", decision.why if job.if_ or not missing else " and ".join(missing))


def passed_environment(environ: Mapping[str, str]) -> dict[str, str]:
    """Return the part of the daemon's environment that steps inherit."""
    return {"PATH": SEARCH_PATH, **{name: environ[name] for name in ENV_PASSED if name in environ}}
