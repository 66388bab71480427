"""Runs individual jobs on this machine, each in a separate workspace."""

import fnmatch
import json
import platform
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Mapping
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, nullcontext
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

import trio

from coterie.ports.tasks import ArtifactStore, LogWriter
from coterie.runner.actions.action_finder import ActionFinder, may_use_toolkit
from coterie.runner.actions.action_sources import ActionSources
from coterie.runner.built_in import has_remote_builder
from coterie.runner.containers.engine import EngineChoice
from coterie.runner.containers.engines import EngineProvider
from coterie.runner.containers.image_stores import keep_stores_clean
from coterie.runner.containers.job_containers import ContainerJobConfig, job_containers
from coterie.runner.files.exchange import ExchangeDirectory
from coterie.runner.jobs.cancellation import Cancellation
from coterie.runner.jobs.contexts import (
    HOST_ONLY_VARIABLES,
    NEEDS_FILE,
    JobAttempt,
    JobConfig,
    build_needs_context,
)
from coterie.runner.jobs.engine_setup import ImageAccess, prepare_engine
from coterie.runner.jobs.environment import (
    build_base_environment,
    prepare_container_environment,
    prepare_job_environment,
)
from coterie.runner.jobs.job import JobLimits, JobOutcome, JobRun
from coterie.runner.jobs.job_state import GuardedArtifactStore, JobResources
from coterie.runner.jobs.job_trace import UNKNOWN_IMAGES
from coterie.runner.jobs.proxies import find_proxy_credentials, withhold_proxy_credentials
from coterie.runner.jobs.sandboxes import Sandboxes, SandboxSettings, complete_isolation
from coterie.runner.jobs.task_access import grant_task_access
from coterie.runner.jobs.tool_cache import link_tool_caches
from coterie.runner.output.masks import MaskedLog
from coterie.runner.output.step_records import StepResult, ignore_step_result
from coterie.runner.spares import Spares
from coterie.runner.steps.step_use import JobStepFailed
from coterie.sandbox.gpu_pool import GpuAccess, GpuPool
from coterie.sandbox.isolation.control_groups import ControlGroups, find_control_groups
from coterie.sandbox.isolation.failure_hints import build_failure_hints
from coterie.sandbox.isolation.isolation import Confinement, Isolation, ResourceLimits
from coterie.sandbox.isolation.job_processes import CannotStart, Grace, JobProcesses, job_processes
from coterie.sandbox.isolation.probe_cache import ProbeCache
from coterie.sandbox.isolation.strict import StrictUnavailable
from coterie.sandbox.isolation.supervisors import Supervisors
from coterie.sandbox.kill_switch import KillSwitch
from coterie.sandbox.processes.tracking import kill_orphans, make_tracking_prefix
from coterie.sandbox.workspace import Workspace, WorkspaceCleaner, Workspaces, link_repository_name, make_workspace
from coterie.system.disk import compute_default_job_disk, translate_disk_errors
from coterie_protocols.names import OFFLINE_LABEL
from coterie_protocols.policy import ALLOW_ALL, Policy
from coterie_protocols.resources import parse_request
from coterie_protocols.results import format_timeout
from coterie_protocols.workflow.job_access import FULL_CACHE_ACCESS, CacheAccess
from coterie_protocols.workflow.job_authority import get_planned_authority
from coterie_protocols.workflow.model import PlannedJob, Submission
from coterie_protocols.workflow.secret_validation import TOKEN_NAME
from coterie_protocols.workflow.token_permissions import may_request_identity, names_identity

if TYPE_CHECKING:
    from coterie.ports.debugger import Debugger
    from coterie.ports.job_api import JobApi
    from coterie.ports.relay import PermissionResolver, TokenIssuer
    from coterie.runner.service import ToolkitService
    from coterie.runner.service.gateway import Gateway

INHERITED_VARIABLES: Final = (
    *("PATH", "LANG", "LC_ALL", "LC_CTYPE", "TZ", "USER", "LOGNAME", "SHELL"),
    # Proxy and CA settings: behind a proxy with a private CA, most tools fail without them.
    *("http_proxy", "https_proxy", "no_proxy", "all_proxy", "HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY", "ALL_PROXY"),
    *("SSL_CERT_FILE", "SSL_CERT_DIR", "NODE_EXTRA_CA_CERTS", "REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE"),
    *("GIT_SSL_CAINFO", "PIP_CERT", "AWS_CA_BUNDLE"),
)
SEARCH_PATH: Final = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


@dataclass(frozen=True, slots=True)
class RunnerSettings(SandboxSettings):
    """The settings for tasks on this machine."""

    name: str = "coterie"
    grace: Grace = field(default_factory=Grace)
    limits: JobLimits = field(default_factory=JobLimits)
    keep_failed: bool = False
    jobs_max: int = 2
    job_limits: ResourceLimits = field(default_factory=ResourceLimits)
    measures_disk_limit: bool = False
    """Whether each job's disk limit comes from the free space when it starts, instead of from `job_limits`."""
    actions: ActionSources = field(default_factory=ActionSources)
    containers: EngineChoice = "auto"
    image_dir: Path | None = None
    """The directory of the image stores for the engines of jobs. The default is next to the work directory."""
    uses_registry_logins: bool = False
    """Whether the images of trusted, sandboxed jobs are pulled with the logins of this process's user."""
    niceness: int = 0
    """The niceness increment of steps, relative to this process."""
    policy: Policy = ALLOW_ALL
    on_job: "Callable[[JobRequest], None]" = lambda _: None
    """Called for each job before its first step."""
    explicit_labels: frozenset[str] = frozenset()
    """The lowercase labels that the machine's owner set. They reserve no resources."""
    shares_gpus: bool = True
    """Whether jobs without a `gpu` label may open the GPUs too."""
    shares_graphics: bool = True
    """Whether jobs that get no GPU may open /dev/dri."""
    offers_sudo: bool = True
    """Whether an ordinary user's jobs can change system files. Preparing that can take a minute."""


@dataclass(frozen=True, slots=True)
class JobRequest:
    """A job to run, with its per-job dependencies. `source` is the tar file of the submitted tree."""

    config: JobConfig
    job: PlannedJob
    source: Path | None
    store: ArtifactStore
    log: LogWriter
    report: Callable[[str, int], None]
    on_step: Callable[[StepResult], None] = ignore_step_result
    cancellation: Cancellation = field(default_factory=Cancellation)
    kill_switch: KillSwitch = field(default_factory=KillSwitch)
    get_permissions: "PermissionResolver" = dict[str, str]
    cache_access: CacheAccess = FULL_CACHE_ACCESS
    debugger: "Debugger | None" = None
    api: "JobApi | None" = None
    """The API through which the job submits worker tasks. Only a daemon has one."""
    tokens: "TokenIssuer | None" = None
    """The source of `github.token`. Only a daemon has one."""


class JobRunner:
    """Runs jobs under `work_dir`.

    If `defer_large_removals` is true, large workspaces are left for a later process to remove. `probe_cache` stores the
    result of the isolation probe.
    """

    def __init__(
        self,
        work_dir: Path,
        settings: RunnerSettings,
        defer_large_removals: bool = False,
        probe_cache: ProbeCache | None = None,
    ) -> None:
        self.settings = settings
        self._work_dir = work_dir
        self.image_dir = settings.image_dir or work_dir.with_name("images")
        self._workspaces = Workspaces(work_dir)
        self._removal = WorkspaceCleaner(work_dir, defer_large_removals)
        self._groups = ControlGroups({}) if settings.job_limits == ResourceLimits() else find_control_groups()
        self.tracking = make_tracking_prefix(work_dir)
        self.supervisors = Supervisors(self.tracking, settings.niceness)
        self.engines = EngineProvider(settings.containers)
        self._sandboxes = Sandboxes(work_dir, self.supervisors, probe_cache)
        self.spares = Spares(work_dir)
        self._gpus = GpuPool()
        self._expects_more_jobs = False
        self._env = build_base_environment(settings.env)

    def configure(self, settings: RunnerSettings) -> None:
        """Apply `settings` to the jobs that start from now on. The isolation and container engine must not change."""
        self.settings, self._env = settings, build_base_environment(settings.env)

    @asynccontextmanager
    async def prepare(self) -> AsyncGenerator[Isolation]:
        """Detect the isolation level and keep the fork server running, so that jobs need not wait for Python to start.

        Raise IsolationFailed if the required isolation is unavailable.
        """
        async with self.supervisors.hold():
            isolation, self._expects_more_jobs = await self.find_isolation(), True
            await self.prepare_network()
            async with self._removal.run_in_background(), trio.open_nursery() as nursery:
                nursery.start_soon(self.engines.remove_orphans)
                nursery.start_soon(keep_stores_clean, self.image_dir)
                yield isolation
                nursery.cancel_scope.cancel()

    async def prepare_network(self) -> None:
        """Start to set up the private network of the next job, if the isolation has been detected."""
        await self.supervisors.prepare_network(self._sandboxes.plan_job_network())

    async def clean(self, now_s: float) -> int:
        """Kill the processes and remove the files that an earlier daemon left behind. `now_s` is the Unix time.

        Return the number of processes that were killed. Large trees are removed during `prepare`.
        """
        with translate_disk_errors(self._work_dir):
            self._work_dir.mkdir(parents=True, exist_ok=True, mode=0o700)
        killed = await kill_orphans(self.tracking)
        for leftover in self._work_dir.iterdir():
            await self._removal.remove_leftover(leftover)
        self.settings.actions.clean(now_s)
        return killed

    async def find_isolation(self) -> Isolation:
        """Return the available isolation level, detecting it on first use."""
        return await self._sandboxes.find_isolation(self.settings)

    async def find_strict_isolation(self) -> Isolation | StrictUnavailable | None:
        """Return the sandbox for untrusted jobs, detecting it on first use, or None if they do not need one."""
        return await self._sandboxes.find_strict_isolation(self.settings)

    def build_config(self, task: JobAttempt, submission: Submission) -> JobConfig:
        """Return the configuration for an attempt. Its workspace is a placeholder until `run` allocates one."""
        return JobConfig(
            task=task,
            submission=submission,
            workspace=Workspace(self._work_dir),
            peer_name=self.settings.name,
            base_env=self._env,
        )

    async def run(self, request: JobRequest) -> JobOutcome:
        """Run the job. No process or file remains after it returns or is cancelled.

        Raise DiskFailed on disk errors, and DeniedByPolicy if the job needs a sandbox that this machine lacks.
        """
        isolation = await self._sandboxes.select_isolation(self.settings, request.config.submission)
        with self._workspaces.allocate() as workspace, self.spares.suspend_preparation():
            if isolation.level == "bwrap" and request.job.container is None:  # a container has its own fixed paths
                workspace = workspace.with_fixed_paths(request.config.submission.git.repository)
            return await self._run_in_workspace(replace(request, config=replace(request.config, workspace=workspace)))

    async def _run_in_workspace(self, request: JobRequest) -> JobOutcome:
        config, workspace = request.config, request.config.workspace
        outcome = JobOutcome("cancelled")
        try:
            make_workspace(workspace)
            (workspace.files / "event.json").write_text(json.dumps(config.submission.payload), encoding="utf-8")
            (workspace.files / NEEDS_FILE).write_text(
                json.dumps(build_needs_context(config.task.needs)), encoding="utf-8"
            )
            labels, settings = request.job.labels, self.settings
            gpu_count = parse_request(labels, settings.explicit_labels).gpus
            shared = settings.shares_gpus or parse_request(labels).gpus > 0
            watch = config.trace.watch_event_file(workspace.files / "event.json")
            async with self._gpus.acquire(gpu_count, shared=shared) as gpus, watch:
                outcome = await self._run_steps(request, gpus)
        finally:
            if not (self.settings.keep_failed and outcome.status == "failure"):
                await self._removal.remove(workspace)
        if self._expects_more_jobs:
            await self.prepare_network()
        return outcome

    async def _run_steps(self, request: JobRequest, gpus: GpuAccess) -> JobOutcome:
        self.settings.on_job(request)
        settings, log = self.settings, MaskedLog(request.log, request.config.masker)
        if settings.measures_disk_limit:
            disk = compute_default_job_disk(self._work_dir)
            settings = replace(settings, job_limits=replace(settings.job_limits, disk=disk))
        log.handle_line(f"Job {request.job.id} on {settings.name} ({platform.system()} {platform.machine()})")
        authority = get_planned_authority(request.config.submission)
        actions = ActionFinder(
            settings.actions if authority.is_trusted else settings.actions.for_untrusted(),
            request.config.workspace,
            log.handle_line,
            settings.policy,
            request.source,
            request.config.submission.plan.file,
            is_top_level=not request.config.submission.git.workflow_ref,
        )
        isolation = await self._sandboxes.select_isolation(self.settings, request.config.submission)
        timeout = request.job.timeout_minutes  # an expression cannot be evaluated before the job is set up
        minutes = timeout if isinstance(timeout, int | float) and timeout > 0 else settings.limits.job_minutes
        with trio.move_on_after(minutes * 60) as limit, request.cancellation.interruptible() as wait:
            if settings.offers_sudo:
                isolation = await self._sandboxes.overlay.apply_to(
                    isolation, self.supervisors, self._work_dir, log.handle_line
                )
        if limit.cancelled_caught or wait.cancelled_caught:
            reason = request.cancellation.reason or format_timeout(minutes)
            log.handle_line(f"The job was cancelled while it waited for the sandbox: {reason}")
            return JobOutcome("cancelled", reason)
        if request.config.task.owners:  # without a daemon, a job has whatever its user gives it
            caches = authority.describe_caches(request.cache_access)
            names = request.config.task.requesters or request.config.submission.git.actor
            requested = f"; requested by {names}" if names else ""
            log.handle_line(f"Authority: {authority.describe()}; {caches}{requested}")
        online = settings.policy.network == "any" and OFFLINE_LABEL not in map(str.lower, request.job.labels)
        isolation = await complete_isolation(isolation, settings, self._env.get("PATH", ""), online)
        is_strict = isolation.confinement.is_strict
        log.handle_line(f"Isolation: {isolation}{', strict' if is_strict else ''}")
        if authority.origin and not is_strict and request.config.task.owners:
            log.handle_line("This machine allows untrusted code outside the strict sandbox (`untrusted_isolation`).")
        if isolation.problem:
            log.handle_line(
                f"Not isolated: steps have all the privileges of the user who runs coterie. Fix: {isolation.remedy}"
            )
        repository, trace = request.config.submission.git.repository, request.config.trace
        workspace, mirrors, env = request.config.workspace, settings.mirrors, request.config.base_env
        if is_strict:
            mirrors = mirrors.without_credentials()
            env = withhold_proxy_credentials(env, settings.env_patterns, log.handle_line)
        if request.job.container is not None:  # it shares HOME
            mirrors = replace(mirrors, files=mirrors.select_for_containers().files)
        env = prepare_job_environment(workspace, env, isolation.confinement, mirrors, self._sandboxes.overlay.remedy)
        for credential in (*settings.mirrors.credentials, *find_proxy_credentials(settings.env)):
            request.config.masker.add(credential)
        if gpus.reserved:
            log.handle_line(f"GPUs: {', '.join(f'{gpu.description.model} ({gpu.id})' for gpu in gpus.reserved)}")
        if request.job.container is None:
            env = {**env, **gpus.build_environment(hides_other_nodes=isolation.level != "host")}
        installations = link_tool_caches(workspace, settings.isolation.tool_caches)
        link_repository_name(request.config.workspace, repository)
        store = GuardedArtifactStore(
            request.store, request.config.masker, request.cache_access, request.debugger, trace
        )
        confinement = isolation.build_job_confinement(request.config.workspace, settings.job_limits, network=online)
        log.handle_line(f"Network: {confinement.network_description}")
        async with AsyncExitStack() as stack:
            exchange = stack.enter_context(ExchangeDirectory(workspace.files))
            group = stack.enter_context(self._groups.create_for_job(workspace.root.name, settings.job_limits))
            devices = gpus.list_sandbox_nodes(shares_graphics=settings.shares_graphics)
            confinement = replace(confinement, groups=group.procs_files, events=group.oom_event_files, devices=devices)
            # The clients of the machine's engine are subject to the job's disk quota, but are otherwise trusted.
            client_confinement = Confinement(
                job_dir=confinement.job_dir, limits=ResourceLimits(disk=settings.job_limits.disk)
            )
            setup = ContainerJobConfig(
                repository=repository,
                workspace=request.config.workspace,
                exchange=exchange,
                write=log.handle_line,
                level=isolation.level,
                limits=settings.job_limits,
                network=confinement.network,
                has_private_network=confinement.network and confinement.slirp_program is not None,
                gpus=gpus,
                variables={**prepare_container_environment(workspace, mirrors), **select_added_variables(settings.env)},
                tools=installations,
                token_files=confinement.token_files,
                is_strict=is_strict,
                # A job without a sandbox can read the logins itself.
                uses_machine_logins=authority.is_trusted
                and (settings.uses_registry_logins or isolation.level == "host"),
                kill_switch=request.kill_switch,
                trace=trace,
            )
            images = ImageAccess(
                self.image_dir, authority, request.cache_access, request.config.masker, setup.write, trace
            )
            engine = await stack.enter_async_context(prepare_engine(request.job, workspace, confinement, env, images))
            actions.has_own_engine = engine.prepared is not None and not has_remote_builder(request.job)
            request = replace(
                request, config=replace(request.config, base_env={**engine.variables, **env}), store=store
            )
            async with (
                job_processes(self.supervisors, settings.grace, engine.confinement, request.kill_switch) as processes,
                self._grant_token(request, processes, log.handle_line, online) as gateway,
                grant_task_access(request.api, gateway.config if gateway else request.config, request.job) as config,
                _open_toolkit_service(request, settings, partial(_open_port, processes), isolation.level) as service,
                job_containers(
                    self.engines,
                    replace(setup, own_engine=engine.create_service(processes), engine_remedy=engine.remedy),
                    lambda: job_processes(self.supervisors, settings.grace, client_confinement, request.kill_switch),
                    partial(_open_port, processes),
                ) as containers,
            ):
                for port in confinement.loopback_ports:
                    await _open_port(processes, port)
                sources = actions.sources.with_shared(gateway.find_shared if gateway else None, config.submission.git)
                actions.sources = replace(sources, trace=trace)
                tools = JobResources(
                    processes=processes,
                    containers=containers,
                    exchange=exchange,
                    actions=actions,
                    store=store,
                    service=service,
                    source=request.source,
                    log=log,
                    report=request.report,
                    on_step=request.on_step,
                    cancellation=request.cancellation,
                    failure_hints=build_failure_hints(confinement, engine.remedy),
                    gateway=gateway,
                    debugger=request.debugger,
                    is_strict=is_strict,
                    spares=self.spares.for_job(config, request.job.id, isolation, request.cache_access),
                )
                try:
                    outcome = await JobRun(config, request.job, tools, settings.limits).run()
                finally:  # background processes must not run on while the containers are removed, which can be slow
                    with trio.CancelScope(shield=True):
                        await containers.stop_own_engine()
                        await processes.kill_all()
        if containers.has_used_own_engine and (
            engine.has_layers or not (request.job.container or request.job.services)
        ):
            trace.block(UNKNOWN_IMAGES)
        self._sandboxes.save_probe()
        outcome.reason = request.config.masker.mask(outcome.reason)
        if processes.orphans_killed and not containers.has_used_own_engine:
            log.handle_line(f"Killed {processes.orphans_killed} orphaned processes.")
        return outcome

    @asynccontextmanager
    async def _grant_token(
        self, request: JobRequest, processes: JobProcesses, write: Callable[[str], None], online: bool
    ) -> "AsyncGenerator[Gateway | None]":
        """Yield the job's gateway, or None if its repository provides no token.

        A job without network access gets no gateway.
        """
        config, task = request.config, request.config.task
        async with AsyncExitStack() as stack:
            token, gateway = None, None
            if request.tokens is not None and online:
                token = await stack.enter_async_context(
                    request.tokens.issue(
                        task.run, task.claim, request.get_permissions, config.secrets.get(TOKEN_NAME, "")
                    )
                )
            if online and token is None:
                config.trace.block("it had no gateway that could observe its requests to the repository")
            if token is not None:
                from coterie.runner.service.gateway import open_gateway

                actions = (step.uses for step in request.job.steps if step.uses)
                runs_actions = any(may_use_toolkit(action, self.settings.actions) for action in actions)
                gateway = await stack.enter_async_context(open_gateway(token, config, request.job, runs_actions))
                await _open_port(processes, gateway.port)
                granted = ", ".join(f"{scope}: {level}" for scope, level in sorted(token.permissions.items()))
                granted = "those of the secret GITHUB_TOKEN" if token.is_supplied else granted or "none"
                write(f"##[warning]{token.problem}" if token.problem else f"Token permissions: {granted}")
            permissions = request.get_permissions({}) if may_request_identity(config.submission) else {}
            if gateway and token and callable(token.identity) and permissions.get("id-token") == "write":
                from coterie.runner.service.identity_endpoint import serve_identity

                open_port = partial(_open_port, processes)
                await stack.enter_async_context(serve_identity(gateway, token.identity, open_port, write))
            elif names_identity(permissions):
                from coterie.ports.relay import NO_IDENTITY

                reason = token.identity if token else "it needs network access, and an event of an added repository"
                write(f"##[warning]{NO_IDENTITY}: {reason}")
            yield gateway


async def _open_port(processes: JobProcesses, port: int, job_port: int = 0) -> None:
    try:
        await processes.open_port(port, job_port)
    except CannotStart as error:
        raise JobStepFailed(str(error)) from None


def _open_toolkit_service(
    request: JobRequest, settings: RunnerSettings, open_port: Callable[[int], Awaitable[None]], level: str
) -> "AbstractAsyncContextManager[ToolkitService | None]":
    """Return the context manager of the toolkit service, or a null context if no action can use the service.

    The service's directory is next to the workspace, so the job can write to it only through the service. Uploads have
    a separate quota equal to the job's disk limit.
    """
    if not any(step.uses and may_use_toolkit(step.uses, settings.actions) for step in request.job.steps):
        return nullcontext()
    from coterie.runner.caches import get_cache_scopes
    from coterie.runner.service import ToolkitService, reachable_address
    from coterie.runner.service.storage import UPLOAD_BYTES_MAX

    config = request.config
    directory = config.workspace.root.with_suffix(".service")
    scopes = get_cache_scopes(config.submission)
    bytes_max = settings.job_limits.disk or UPLOAD_BYTES_MAX
    task = config.task
    return ToolkitService(
        *(request.store, directory, task.run, task.task, scopes, bytes_max, open_port),
        is_secret=config.masker.reveals_secret,
        address=reachable_address(level),
        trace=config.trace,
    ).open()


def select_added_variables(env: Mapping[str, str]) -> dict[str, str]:
    """Return the variables that the machine's owner added. The others describe the host, and do not suit containers."""
    return {name: value for name, value in env.items() if name not in (*INHERITED_VARIABLES, *HOST_ONLY_VARIABLES)}


def filter_environment(environ: Mapping[str, str], patterns: Iterable[str] = ()) -> dict[str, str]:
    """Return the part of the daemon's environment that steps inherit, including names that match `patterns`."""
    names = (*INHERITED_VARIABLES, *(name for pattern in patterns for name in fnmatch.filter(environ, pattern)))
    return {"PATH": SEARCH_PATH, **{name: environ[name] for name in names if name in environ}}
