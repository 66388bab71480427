"""Runs individual jobs on this machine, each in a separate workspace."""

import json
from collections.abc import AsyncGenerator, Generator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import replace
from pathlib import Path

import trio

from coterie.actions.runner.containers.engines import EngineProvider
from coterie.actions.runner.home_caches import HOME_CACHES_DIR, HomeCaches
from coterie.actions.runner.job_images.store import JOB_IMAGES_DIR, JobImageStore, UnpackedImage
from coterie.actions.runner.jobs.contexts import (
    NEEDS_FILE,
    JobAttempt,
    JobConfig,
    build_needs_context,
)
from coterie.actions.runner.jobs.environment import (
    build_base_environment,
)
from coterie.actions.runner.jobs.job_outcome import JobOutcome
from coterie.actions.runner.jobs.job_request import JobRequest
from coterie.actions.runner.jobs.runner_settings import RunnerSettings
from coterie.actions.runner.jobs.sandboxes import Sandboxes
from coterie.actions.runner.spares import Spares
from coterie.sandbox.gpu_pool import GpuAccess, GpuPool
from coterie.sandbox.isolation.control_groups import find_control_groups
from coterie.sandbox.isolation.isolation import Isolation, ResourceLimits
from coterie.sandbox.isolation.probe_cache import ProbeCache
from coterie.sandbox.isolation.strict import StrictUnavailable
from coterie.sandbox.isolation.supervisors import Supervisors
from coterie.sandbox.processes.tracking import kill_orphans, make_tracking_prefix
from coterie.sandbox.workspace import Workspace, WorkspaceCleaner, Workspaces, make_workspace
from coterie.system.disk import translate_disk_errors
from coterie_protocols.names import CONTAINERS_LABEL
from coterie_protocols.policy import DeniedByPolicy
from coterie_protocols.resources import parse_request
from coterie_protocols.workflow.model import Submission
from coterie_protocols.workflow.planning.job_images import list_job_images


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
        self.job_images = JobImageStore(settings.job_image_dir or work_dir.with_name(JOB_IMAGES_DIR))
        self._workspaces = Workspaces(work_dir)
        self._removal = WorkspaceCleaner(work_dir, defer_large_removals)
        groups = None if settings.job_limits == ResourceLimits() else find_control_groups()
        self.tracking = make_tracking_prefix(work_dir)
        self.supervisors = Supervisors(self.tracking, settings.niceness, groups)
        self.engines = EngineProvider(settings.containers)
        self._sandboxes = Sandboxes(work_dir, self.supervisors, probe_cache)
        self.spares = Spares(work_dir)
        self.home_caches = HomeCaches(work_dir.with_name(HOME_CACHES_DIR))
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
        from coterie.actions.runner.images.image_stores import keep_stores_clean  # lazy: see `_launch`

        async with self.supervisors.hold():
            isolation, self._expects_more_jobs = await self.find_isolation(), True
            await self.prepare_supervisor()
            async with self._removal.run_in_background(), trio.open_nursery() as nursery:
                nursery.start_soon(self.engines.remove_orphans)
                nursery.start_soon(self.engines.watch_for_recovery)
                nursery.start_soon(keep_stores_clean, self.image_dir)
                yield isolation
                nursery.cancel_scope.cancel()

    async def prepare_supervisor(self) -> None:
        """Start the supervisor of the next job. Call this after `find_isolation`."""
        await self.supervisors.prepare_spare(self._sandboxes.plan_job_network(), self.settings.job_limits)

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

        Raise DiskFailed on disk errors, and DeniedByPolicy if the job needs a sandbox or image that is missing here.
        """
        isolation = await self._sandboxes.select_isolation(self.settings, request.config.submission)
        with (
            self.use_image(request, isolation) as image,
            self._workspaces.allocate() as workspace,
            self.spares.suspend_preparation(),
        ):
            if isolation.level == "bwrap" and request.job.container is None:  # a container has its own fixed paths
                workspace = workspace.with_fixed_paths(request.config.submission.git.repository)
            config = replace(request.config, workspace=replace(workspace, image_root=image.root if image else ""))
            uses_machine = image is None and request.job.container is None
            reason = self.job_images.explain_unused(config.task.run, request.job.labels) if uses_machine else ""
            return await self._run_in_workspace(replace(request, config=config, image=image, no_image_reason=reason))

    @contextmanager
    def use_image(self, request: JobRequest, isolation: Isolation) -> Generator[UnpackedImage | None]:
        """Yield the image of a job, if it has one. Raise DeniedByPolicy if this machine cannot provide it."""
        ids = list_job_images(request.job.labels, request.config.submission.options)
        if not ids or request.job.container is not None:
            yield None
            return
        with self.job_images.use(self.job_images.read_index().ready.get(ids[0])) as image:
            if image is None or isolation.level != "bwrap":
                raise DeniedByPolicy("it does not have the job's image ready (see `coterie image list`)")
            yield image

    @asynccontextmanager
    async def open_scratch_workspace(self) -> AsyncGenerator[Workspace]:
        """Yield a new workspace for a sandbox that runs no job."""
        with self._workspaces.allocate() as workspace:
            try:
                make_workspace(workspace)
                yield workspace
            finally:
                await self._removal.remove(workspace)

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
            watch = config.trace.watch_files(workspace.files / "event.json")
            async with self._gpus.acquire(gpu_count, shared=shared) as gpus, watch:
                outcome = await self._launch(request, gpus)
            if outcome.status == "failure" and CONTAINERS_LABEL in labels and self._expects_more_jobs:
                await self.engines.recheck()
        finally:
            if not (self.settings.keep_failed and outcome.status == "failure"):
                await self._removal.remove(workspace)
        return outcome

    async def _prepare_next_job(self) -> None:
        if self._expects_more_jobs:
            await self.prepare_supervisor()

    async def _launch(self, request: JobRequest, gpus: GpuAccess) -> JobOutcome:
        # Lazy, so that `coterie run` loads the code for steps while the fork server sets up the job's network.
        from coterie.actions.runner.jobs.job_launcher import JobLauncher

        launcher = JobLauncher(
            settings=self.settings,
            env=self._env,
            work_dir=self._work_dir,
            image_dir=self.image_dir,
            sandboxes=self._sandboxes,
            supervisors=self.supervisors,
            engines=self.engines,
            spares=self.spares,
            home_caches=self.home_caches,
            prepare_next_job=self._prepare_next_job,
        )
        return await launcher.run(request, gpus)
