"""Sets up the sandbox, the token and the services of one job, and runs its steps with them."""

import os
import platform
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, nullcontext
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import trio

from coterie.actions.runner.actions.action_finder import ActionFinder, may_use_toolkit
from coterie.actions.runner.containers.engines import EngineProvider
from coterie.actions.runner.containers.job_containers import ContainerJobConfig, job_containers
from coterie.actions.runner.files.exchange import ExchangeDirectory
from coterie.actions.runner.home_caches import HomeCaches, name_home_cache
from coterie.actions.runner.jobs.engine_setup import EngineSetup, ImageAccess, find_engine_setup, prepare_engine
from coterie.actions.runner.jobs.environment import (
    link_toolchains,
    prepare_container_environment,
    prepare_job_environment,
)
from coterie.actions.runner.jobs.job import JobRun
from coterie.actions.runner.jobs.job_outcome import JobOutcome
from coterie.actions.runner.jobs.job_request import JobRequest
from coterie.actions.runner.jobs.job_state import GuardedArtifactStore, JobResources
from coterie.actions.runner.jobs.job_trace import UNKNOWN_IMAGES
from coterie.actions.runner.jobs.proxies import find_proxy_credentials, withhold_proxy_credentials
from coterie.actions.runner.jobs.runner_settings import RunnerSettings, select_added_variables
from coterie.actions.runner.jobs.sandboxes import Sandboxes, complete_isolation
from coterie.actions.runner.jobs.setup_lines import describe_setup
from coterie.actions.runner.jobs.submitter_paths import list_watched_dirs, restrict_sandbox, withhold_project
from coterie.actions.runner.jobs.task_access import grant_task_access
from coterie.actions.runner.jobs.tool_cache import link_tool_caches
from coterie.actions.runner.jobs.volumes import add_mounts, grant_volumes
from coterie.actions.runner.output.masks import MaskedLog
from coterie.actions.runner.spares import Spares
from coterie.actions.runner.steps.step_use import JobStepFailed
from coterie.formats.generated_steps import PROJECT_VARIABLE
from coterie.formats.log_lines import IMAGE_LINE_PREFIX
from coterie.formats.submitter import SUBMITTER_VARIABLE, Submitter
from coterie.generated.outside_writes import WATCHED_VARIABLE
from coterie.sandbox.gpu_pool import GpuAccess
from coterie.sandbox.isolation.failure_hints import build_failure_hints
from coterie.sandbox.isolation.isolation import Confinement, Isolation, ResourceLimits
from coterie.sandbox.isolation.job_processes import CannotStart, JobProcesses, job_processes
from coterie.sandbox.isolation.supervisors import Supervisors
from coterie.sandbox.isolation.token_files import find_token_files
from coterie.sandbox.workspace import link_repository_name
from coterie.system.disk import compute_default_job_disk
from coterie.system.machine import compute_usable_memory
from coterie_protocols.names import INTERNET_ONLY_LABEL, OFFLINE_LABEL, PILOT_LABEL
from coterie_protocols.resources import parse_request
from coterie_protocols.results import format_timeout
from coterie_protocols.workflow.authority.job_authority import get_planned_authority
from coterie_protocols.workflow.authority.token_permissions import may_request_identity, names_identity
from coterie_protocols.workflow.planning.calls import find_remote_call
from coterie_protocols.workflow.secrets.secret_validation import TOKEN_NAME

if TYPE_CHECKING:
    from coterie.actions.runner.service import ToolkitService
    from coterie.actions.runner.service.gateway import Gateway


@dataclass(frozen=True, slots=True)
class JobLauncher:
    """The parts of the machine that its jobs share. `env` is the environment that their steps start from."""

    settings: RunnerSettings
    env: Mapping[str, str]
    work_dir: Path
    image_dir: Path
    sandboxes: Sandboxes
    supervisors: Supervisors
    engines: EngineProvider
    spares: Spares
    home_caches: HomeCaches
    prepare_next_job: Callable[[], Awaitable[None]]

    async def run(self, request: JobRequest, gpus: GpuAccess) -> JobOutcome:
        """Run a job whose workspace exists."""
        name = name_home_cache(request, self.settings.list_machines(request.config.task.run))
        with self.home_caches.use(name) if name else nullcontext() as home_cache:
            return await self._run(request, gpus, home_cache)

    async def _run(self, request: JobRequest, gpus: GpuAccess, home_cache: Path | None) -> JobOutcome:
        mounts = grant_volumes(request, self.settings.volumes, self.settings.find_unlisted)
        self.settings.on_job(request)
        settings, log = self.settings, MaskedLog(request.log, request.config.masker)
        if settings.measures_disk_limit:
            disk = compute_default_job_disk(self.work_dir)
            settings = replace(settings, job_limits=replace(settings.job_limits, disk=disk))
        log.handle_line(f"Job {request.job.id} on {settings.name} ({platform.system()} {platform.machine()})")
        authority = get_planned_authority(request.config.submission)
        if authority.is_trusted and _borrows_slots(request.job.labels, settings):
            settings = replace(settings, job_limits=_multiply_limits(settings.job_limits, settings.jobs_max))
        sources = settings.actions if authority.is_trusted else settings.actions.for_untrusted()
        # `$/` actions and the lockfile belong to the commit that the job's identity names. Only a poller can pin it.
        if authority.is_fetched and (called := find_remote_call(request.config.submission)):
            commit = request.config.submission.git.get_call_target(called.version).commit
            sources = replace(sources, pins={called.version: commit})
        actions = ActionFinder(
            sources,
            request.config.workspace,
            log.handle_line,
            settings.policy,
            request.source,
            request.config.submission.plan.file,
            is_top_level=not request.config.submission.git.workflow_ref,
        )
        isolation = await self.sandboxes.select_isolation(self.settings, request.config.submission)
        timeout = request.job.timeout_minutes  # an expression cannot be evaluated before the job is set up
        minutes = timeout if isinstance(timeout, int | float) and timeout > 0 else settings.limits.job_minutes
        with trio.move_on_after(minutes * 60) as limit, request.cancellation.interruptible() as wait:
            if settings.offers_sudo and request.image is None:
                isolation = await self.sandboxes.overlay.apply_to(
                    isolation, self.supervisors, self.work_dir, log.handle_line
                )
        if limit.cancelled_caught or wait.cancelled_caught:
            reason = request.cancellation.reason or format_timeout(minutes)
            log.handle_line(f"The job was cancelled while it waited for the sandbox: {reason}")
            return JobOutcome("cancelled", reason)
        online = settings.policy.network == "any" and OFFLINE_LABEL not in map(str.lower, request.job.labels)
        if INTERNET_ONLY_LABEL in request.job.labels and online:
            isolation = await self.sandboxes.add_firewall(isolation, settings)
        isolation = await complete_isolation(isolation.for_image() if request.image else isolation, settings, online)
        is_strict = isolation.confinement.is_strict
        workspace, masker, trace = request.config.workspace, request.config.masker, request.config.trace
        store = GuardedArtifactStore(request.store, masker, request.cache_access, request.debugger, trace)
        confinement = replace(
            isolation.build_job_confinement(workspace, settings.job_limits, network=online),
            devices=gpus.list_sandbox_nodes(shares_graphics=settings.shares_graphics),
            awaits_paths=isolation.level != "host",
        )
        for text in describe_setup(request, authority, isolation, confinement):
            log.handle_line(text)
        if mounts:
            confinement = await trio.to_thread.run_sync(add_mounts, confinement, mounts, abandon_on_cancel=True)
        if home_cache is not None:  # a link keeps the real paths that programs record valid for the next job
            (workspace.home / ".cache").symlink_to(home_cache)
            confinement = replace(confinement, volumes=(*confinement.volumes, (str(home_cache), True)))
        elif PROJECT_VARIABLE in request.job.env:
            (workspace.home / ".cache").mkdir(exist_ok=True)
        if request.image is not None:
            from coterie.actions.runner.job_images.layout import add_image  # lazy: it would delay other local runs

            log.handle_line(IMAGE_LINE_PREFIX + request.image.digest)
            confinement = await trio.to_thread.run_sync(add_image, confinement, request.image, settings)
        elif request.no_image_reason:
            log.handle_line(f"##[notice]This job uses the machine's tools: {request.no_image_reason}.")
        if SUBMITTER_VARIABLE in request.job.env and isolation.level != "host" and not is_strict:
            submitter = Submitter.decode(request.job.env[SUBMITTER_VARIABLE])
            confinement = await trio.to_thread.run_sync(restrict_sandbox, confinement, submitter, settings)
        images = ImageAccess(self.image_dir, authority, request.cache_access, masker, log.handle_line, trace)
        async with AsyncExitStack() as stack:
            exchange = stack.enter_context(ExchangeDirectory(workspace.files))
            engine_stack = await stack.enter_async_context(AsyncExitStack())  # its files outlive the job's processes
            processes = await stack.enter_async_context(
                job_processes(self.supervisors, settings.grace, confinement, request.kill_switch)
            )
            # The supervisor builds the overlays meanwhile. It mounts nothing in the workspace before it has all paths.
            env, container_env = self._prepare_environments(request, isolation, confinement, gpus, log.handle_line)
            for mount in mounts:
                log.handle_line(str(mount))
                env[mount.volume.variable] = container_env[mount.volume.variable] = str(mount.volume.path)
            engine = await trio.to_thread.run_sync(self._search_machine, request, confinement)
            engine = await engine_stack.enter_async_context(prepare_engine(request.job, engine, images))
            actions.has_own_engine, token_files = engine.is_builder, engine.confinement.token_files
            isolation = replace(isolation, confinement=replace(isolation.confinement, token_files=token_files))
            engine.install_client(workspace)
            installations = link_tool_caches(workspace, settings.isolation.tool_caches)
            link_repository_name(workspace, request.config.submission.git.repository)
            if confinement.awaits_paths:
                await processes.send_paths(engine.confinement)
                if not confinement.overlay_dirs and request.image is None:
                    env = {**env, **link_toolchains(workspace, token_files)}
            # The clients of the machine's engine are subject to the job's disk quota, but are otherwise trusted.
            client_confinement = Confinement(
                job_dir=confinement.job_dir, limits=ResourceLimits(disk=settings.job_limits.disk)
            )
            setup = ContainerJobConfig(
                repository=request.config.submission.git.repository,
                workspace=workspace,
                exchange=exchange,
                write=log.handle_line,
                split_policy=request.config.masker,
                level=isolation.level,
                limits=settings.job_limits,
                network=confinement.network,
                has_private_network=confinement.network and confinement.slirp_program is not None,
                gpus=gpus,
                variables=container_env,
                tools=installations,
                volumes=dict(confinement.volumes),
                has_firewall=confinement.firewall_program is not None,
                token_files=token_files,
                is_strict=is_strict,
                # A job without a sandbox can read the logins itself.
                uses_machine_logins=authority.gets_credentials
                and (settings.uses_registry_logins or isolation.level == "host"),
                kill_switch=request.kill_switch,
                trace=trace,
                own_engine=engine.create_service(processes, workspace, env),
                engine_remedy=engine.remedy,
            )
            request = replace(
                request, config=replace(request.config, base_env={**engine.variables, **env}), store=store
            )
            async with (
                self._grant_token(request, processes, log.handle_line, online) as gateway,
                grant_task_access(request.api, gateway.config if gateway else request.config, request.job) as config,
                _open_toolkit_service(request, settings, partial(_open_port, processes), isolation.level) as service,
                job_containers(
                    self.engines,
                    setup,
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
                    find_feature_action=request.find_feature_action,
                )
                try:
                    outcome = await JobRun(config, request.job, tools, settings.limits).run()
                finally:  # background processes must not run on while the containers are removed, which can be slow
                    with trio.CancelScope(shield=True):
                        await containers.stop_own_engine()
                        await processes.kill_all()
            await self.prepare_next_job()  # the CPU is idle while the kernel removes this job's network
        if containers.has_used_own_engine and (
            engine.has_layers or not (request.job.container or request.job.services)
        ):
            trace.block(UNKNOWN_IMAGES)
        self.sandboxes.save_probe()
        outcome.reason = request.config.masker.mask(outcome.reason)
        if processes.orphans_killed and not containers.has_used_own_engine:
            log.handle_line(f"Killed {processes.orphans_killed} orphaned processes.")
        return outcome

    def _prepare_environments(
        self,
        request: JobRequest,
        isolation: Isolation,
        confinement: Confinement,
        gpus: GpuAccess,
        write: Callable[[str], None],
    ) -> tuple[dict[str, str], dict[str, str]]:
        """Return the variables of a job's steps and of its containers, and write the files that they refer to."""
        settings, workspace = self.settings, request.config.workspace
        mirrors, env = settings.mirrors, request.config.base_env
        if request.image is not None:
            from coterie.actions.runner.job_images.layout import build_image_environment

            env = build_image_environment(request.image, confinement, settings.env)
        elif confinement.project:
            env = withhold_project(env, settings.env, confinement.project)
        if confinement.closed:
            env = {**env, WATCHED_VARIABLE: "\n".join(list_watched_dirs(confinement, workspace))}
        if isolation.confinement.is_strict or request.config.submission.git.is_shadow:
            mirrors = mirrors.without_credentials()
            env = withhold_proxy_credentials(env, settings.env_patterns, write)
        if request.job.container is not None:  # it shares HOME
            mirrors = replace(mirrors, files=mirrors.select_for_containers().files)
        env = prepare_job_environment(workspace, env, isolation.confinement, mirrors, self.sandboxes.overlay.remedy)
        for credential in (*settings.mirrors.credentials, *find_proxy_credentials(settings.env)):
            request.config.masker.add(credential)
        if gpus.reserved:
            write(f"GPUs: {', '.join(f'{gpu.description.model} ({gpu.id})' for gpu in gpus.reserved)}")
        if request.job.container is None:
            env = {**env, **gpus.build_environment(hides_other_nodes=isolation.level != "host")}
        return dict(env), {**prepare_container_environment(workspace, mirrors), **select_added_variables(settings.env)}

    def _search_machine(self, request: JobRequest, confinement: Confinement) -> EngineSetup:
        """Find the files to hide from a job, and its container programs. This call blocks."""
        if confinement.awaits_paths:
            files = find_token_files(self.settings.isolation, confinement, self.env.get("PATH", ""))
            confinement = replace(confinement, token_files=(*confinement.token_files, *files))
        return find_engine_setup(request.job, confinement, request.config.base_env.get("PATH", ""))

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
                from coterie.actions.runner.service.gateway import open_gateway

                actions = (step.uses for step in request.job.steps if step.uses)
                runs_actions = any(may_use_toolkit(action, self.settings.actions) for action in actions)
                gateway = await stack.enter_async_context(open_gateway(token, config, request.job, runs_actions))
                await _open_port(processes, gateway.port)
                granted = ", ".join(f"{scope}: {level}" for scope, level in sorted(token.permissions.items()))
                granted = "those of the secret GITHUB_TOKEN" if token.is_supplied else granted or "none"
                write(f"##[warning]{token.problem}" if token.problem else f"Token permissions: {granted}")
            permissions = request.get_permissions({}) if may_request_identity(config.submission) else {}
            if gateway and token and callable(token.identity) and permissions.get("id-token") == "write":
                from coterie.actions.runner.service.identity_endpoint import serve_identity

                open_port = partial(_open_port, processes)
                await stack.enter_async_context(serve_identity(gateway, token.identity, open_port, write))
            elif names_identity(permissions):
                from coterie.node.ports.relay import NO_IDENTITY

                reason = token.identity if token else "it needs network access, and an event of an added repository"
                write(f"##[warning]{NO_IDENTITY}: {reason}")
            yield gateway


def _borrows_slots(labels: Sequence[str], settings: RunnerSettings) -> bool:
    return PILOT_LABEL in labels and not parse_request(labels, settings.explicit_labels)


def _multiply_limits(limits: ResourceLimits, slots: int) -> ResourceLimits:
    """Return the limits of a job that stands for one in each slot. It still leaves memory for the daemon."""
    memory = max(limits.memory, min(slots * limits.memory, compute_usable_memory()))
    return replace(limits, cpus=min(slots * limits.cpus, max(limits.cpus, os.cpu_count() or 1)), memory=memory)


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
    from coterie.actions.runner.caches import get_cache_scopes
    from coterie.actions.runner.service import ToolkitService, reachable_address
    from coterie.actions.runner.service.storage import UPLOAD_BYTES_MAX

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
