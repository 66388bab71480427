"""Runs single jobs on this machine, each in a workspace of its own."""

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
    # How this machine reaches others: behind a proxy with certificates of its own no tool gets far without.
    *("http_proxy", "https_proxy", "no_proxy", "all_proxy", "HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY", "ALL_PROXY"),
    *("SSL_CERT_FILE", "SSL_CERT_DIR", "NODE_EXTRA_CA_CERTS", "REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE"),
    *("GIT_SSL_CAINFO", "PIP_CERT", "AWS_CA_BUNDLE"),
)
_OF_ROOT: Final = re.compile(r"\b(?:sudo|apt|apt-get|corepack)\b|\.sh\b")
SEARCH_PATH: Final = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


@dataclass(frozen=True, slots=True)
class RunnerSettings:
    """The settings for tasks on this machine. `env` is the part of this machine's environment that steps see."""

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
    """The niceness of steps above that of this process."""
    policy: Policy = EVERYTHING
    on_job: "Callable[[JobWork], None]" = lambda _: None
    """Told of each job before its first step."""


@dataclass(frozen=True, slots=True)
class JobWork:
    """One job to run, with all that belongs to it alone. `source` is the submitted tree as a tar file."""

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
    """Runs jobs below `work_dir`; `leaves_large` is that of `Removal`, and `trial` what was found of isolation."""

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
        """While it is open, jobs start a Python start sooner. Raises IsolationFailed."""
        async with self.supervisors.held():
            isolation = await self._find_isolation()
            async with self._removal.in_background(), trio.open_nursery() as nursery:
                nursery.start_soon(self.engines.tidy)
                yield isolation
                nursery.cancel_scope.cancel()

    async def clean(self) -> None:
        """Removes what jobs of an earlier process left; what is large, once jobs are `ready`."""
        for leftover in self._work_dir.iterdir():
            await self._removal.remove_leftover(leftover)

    async def _find_isolation(self) -> Isolation:
        """Finds the level of isolation that works here, once."""
        async with self._finding:
            if self._isolation is None:
                settings = self.settings.isolation
                confinement = confinement_for(settings, self._work_dir, self.settings.env.get("PATH", ""))
                self._isolation = await find_isolation(
                    settings, confinement, self.supervisors, self._work_dir, self._trial
                )
        return self._isolation

    def setting(self, task: JobAttempt, submission: Submission) -> Setting:
        """The facts that are fixed for the attempt that `task` stands for; `run` adds its workspace."""
        return Setting(
            task=task,
            submission=submission,
            workspace=Workspace(self._work_dir),
            peer_name=self.settings.name,
            base_env=self._env,
        )

    async def run(self, work: JobWork) -> JobOutcome:
        """Runs the steps; when it returns, or is cancelled, neither process nor file is left. Raises DiskFailed."""
        with self._workspaces.one() as workspace:
            store = GuardedArtifactStore(work.store, work.setting.masker)
            return await self._run_in(replace(work, setting=replace(work.setting, workspace=workspace), store=store))

    async def _run_in(self, work: JobWork) -> JobOutcome:
        setting, workspace = work.setting, work.setting.workspace
        outcome = JobOutcome("cancelled")
        try:
            make_workspace(workspace)
            (workspace.files / "event.json").write_text(json.dumps(setting.submission.payload), encoding="utf-8")
            (workspace.files / NEEDS_FILE).write_text(json.dumps(needs_context(setting.task.needs)), encoding="utf-8")
            outcome = await self._run_steps(work)
        finally:
            if not (self.settings.keep_failed and outcome.status == "failure"):
                await self._removal.remove(workspace)
        return outcome

    async def _run_steps(self, work: JobWork) -> JobOutcome:
        self.settings.on_job(work)
        settings, log = self.settings, MaskedLog(work.log, work.setting.masker)
        log.line(f"Job {work.job.id} on {settings.name} ({platform.system()} {platform.machine()})")
        actions = ActionFinder(
            settings.actions,
            work.setting.workspace,
            log.line,
            settings.policy,
            work.source,
            work.setting.submission.plan.file,
        )
        isolation = await self._find_isolation()
        if _may_ask_for_root(work.job, settings.actions):
            isolation = await self._machine.below(isolation, self.supervisors, self._work_dir, log.line)
        log.line(f"Isolation: {isolation}")
        if isolation.problem:
            log.line(f"Not isolated: steps may do whatever the user may who runs coterie. Fix: {isolation.remedy}")
        repository = work.setting.submission.git.get("repository", "")
        env = furnish(work.setting.workspace, work.setting.base_env, isolation.confinement)
        link_by_name(work.setting.workspace, repository)
        work = replace(work, setting=replace(work.setting, base_env=env))
        online = settings.policy.network == "any" and OFFLINE_LABEL not in map(str.lower, work.job.labels)
        confinement = isolation.of_job(work.setting.workspace, settings.job_limits, network=online)
        log.line(f"Network: {confinement.reach}")
        with (
            ExchangeFolder(work.setting.workspace.files) as exchange,
            self._groups.one(work.setting.workspace.root.name, settings.job_limits) as group,
        ):
            confinement = replace(confinement, groups=group.joins, events=group.events)
            # The clients of a container engine keep to the job's room on the disk, and are trusted with all else.
            of_engine = Confinement(folder=confinement.folder, limits=Limits(disk=settings.job_limits.disk))
            setup = JobSetup(
                repository=repository,
                workspace=work.setting.workspace,
                exchange=exchange,
                write=log.line,
                level=isolation.level,
                limits=settings.job_limits,
                network=confinement.network,
                own_network=confinement.network and confinement.gateway is not None,
            )
            async with (
                job_processes(self.supervisors, settings.grace, confinement) as processes,
                _service_for(work, settings, partial(_open_port, processes), isolation.level) as service,
                job_containers(
                    self.engines,
                    setup,
                    lambda: job_processes(self.supervisors, settings.grace, of_engine),
                    partial(_open_port, processes),
                ) as containers,
            ):
                tools = JobTools(
                    processes=processes,
                    containers=containers,
                    exchange=exchange,
                    actions=actions,
                    store=work.store,
                    service=service,
                    source=work.source,
                    log=log,
                    report=work.report,
                    on_step=work.on_step,
                    cancellation=work.cancellation,
                    causes=known_causes(confinement),
                )
                outcome = await JobRun(work.setting, work.job, tools, settings.limits).run()
        if self._trial is not None and self._isolation is not None and not self._isolation.refused:
            self._trial.keep(self._isolation.confinement)
        outcome.reason = work.setting.masker.mask(outcome.reason)
        if processes.orphans_killed:
            log.line(f"Killed {processes.orphans_killed} processes that the steps had left running.")
        return outcome


def _may_ask_for_root(job: PlannedJob, sources: ActionSources) -> bool:
    """Does a step name a program that needs root, or run a script, an action or a runner that may do so?"""
    scripts = (step.run for step in job.steps if step.run)
    actions = (step.uses for step in job.steps if step.uses)
    return any(map(_OF_ROOT.search, scripts)) or any(
        is_program(each, sources) or each.startswith("coterie/runner@") for each in actions
    )


async def _open_port(processes: JobProcesses, port: int, at: int = 0) -> None:
    try:
        await processes.open_port(port, at)
    except CannotStart as error:
        raise JobStepFailed(str(error)) from None


def _service_for(
    work: JobWork, settings: RunnerSettings, open_port: Callable[[int], Awaitable[None]], level: str
) -> "AbstractAsyncContextManager[ToolkitService | None]":
    """Its folder lies beside the workspace: a job fills it by way of the service alone. Only actions can ask for it.

    The job's limit of disk counts there once more, for uploads.
    """
    if not any(step.uses and is_program(step.uses, settings.actions) for step in work.job.steps):
        return nullcontext()
    from coterie.runner.caches import scopes_of
    from coterie.runner.service import ToolkitService, reachable_address
    from coterie.runner.service.storage import UPLOAD_BYTES_MAX

    setting = work.setting
    folder = setting.workspace.root.with_suffix(".service")
    scopes = scopes_of(setting.submission)
    bytes_max = settings.job_limits.disk or UPLOAD_BYTES_MAX
    task = setting.task
    return ToolkitService(
        *(work.store, folder, task.run, task.task, scopes, bytes_max, open_port),
        is_secret=setting.masker.holds,
        address=reachable_address(level),
    ).opened()


def skipped(setting: Setting, job: PlannedJob, cancelled: bool = False) -> JobOutcome | None:
    """The outcome of a job that is not to run, None for one that is; `cancelled` tells of the run around it."""
    needs = setting.task.needs
    results: dict[str, Status] = {**setting.task.ancestors, **{key: need.result for key, need in needs.items()}}
    try:
        decision = decide(job.if_, condition_contexts(setting, job.job), needs_functions(results, cancelled))
    except ExpressionError as error:
        return JobOutcome("failure", f"if: {error}")
    if decision.holds:
        return None
    missing = [f"{key} {_ENDED[result]}" for key, result in results.items() if result in _ENDED]
    return JobOutcome("skipped", decision.why if job.if_ or not missing else " and ".join(missing))


def passed_environment(environ: Mapping[str, str]) -> dict[str, str]:
    """The part of the daemon's own environment that steps may see."""
    return {"PATH": SEARCH_PATH, **{name: environ[name] for name in ENV_PASSED if name in environ}}
