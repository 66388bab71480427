"""What this machine provides to the steps of a job. Each fact is probed on first use, because some are slow."""

import os
import shutil
import subprocess
import tempfile
from collections.abc import Collection
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path
from typing import Final

import trio

from coterie.actions.runner.containers.docker_client import has_plugin
from coterie.actions.runner.containers.engine import Engine, EngineChoice, NoEngine, find_engine
from coterie.actions.runner.containers.job_engine import HELPER_DIRS, find_job_engine
from coterie.actions.runner.containers.platforms import list_platforms
from coterie.actions.runner.containers.podman_limits import parse_podman_version
from coterie.actions.runner.containers.rules import ContainerRules
from coterie.actions.runner.job_helpers.as_root import list_installed_packages
from coterie.actions.runner.job_helpers.services.installed import find_missing_package
from coterie.actions.runner.job_images.store import JobImageStore, UnpackedImage
from coterie.actions.runner.jobs.environment import build_base_environment
from coterie.actions.runner.jobs.job_runner import JobRunner
from coterie.actions.runner.jobs.runner_settings import RunnerSettings
from coterie.actions.runner.steps.step_use import JobStepFailed
from coterie.app.local.label_images import list_service_image_labels
from coterie.sandbox.isolation.isolation import Isolation, IsolationFailed, ResourceLimits
from coterie.sandbox.isolation.rootless_overlay import RootlessOverlay
from coterie.sandbox.processes.users import read_subordinate_ids
from coterie.sandbox.workspace import Workspace

SUDO_S_MAX: Final = 10.0
USE_BWRAP: Final = "use the isolation level `bwrap` (see `coterie doctor`)"


def get_search_path(settings: RunnerSettings) -> str:
    """Return the PATH that steps start with on this machine."""
    return build_base_environment(settings.env).get("PATH", "")


@dataclass
class Machine:
    """This machine, as jobs with these settings see it. A remedy is empty if there is nothing to fix."""

    settings: RunnerSettings
    search_path: str
    known_isolation: Isolation | IsolationFailed | None = None
    """What a daemon has already detected."""
    _engines: dict[EngineChoice, Engine | NoEngine] = field(default_factory=dict[EngineChoice, Engine | NoEngine])

    @cached_property
    def _isolation(self) -> Isolation | IsolationFailed:
        if self.known_isolation is not None:
            return self.known_isolation
        with tempfile.TemporaryDirectory(prefix="coterie-") as directory:
            try:
                return trio.run(JobRunner(Path(directory), self.settings).find_isolation)
            except IsolationFailed as error:
                return error

    @property
    def isolation_error(self) -> IsolationFailed | None:
        """Why no job can start, if the settings require a level that is not available."""
        is_required = self.settings.isolation.level not in ("auto", "host")
        return self._isolation if is_required and isinstance(self._isolation, IsolationFailed) else None

    @property
    def is_sandboxed(self) -> bool:
        return isinstance(self._isolation, IsolationFailed) or self._isolation.level != "host"

    @property
    def shares_network(self) -> bool:
        if isinstance(self._isolation, IsolationFailed):
            return False
        return self._isolation.confinement.network and self._isolation.plan_job_network() is None

    @cached_property
    def image_labels(self) -> Collection[str]:
        """The labels whose jobs run in an image."""
        directory = self.settings.job_image_dir
        own = JobImageStore(directory).read_index().labels if directory else {}
        return own or list_service_image_labels()

    def use_image(self, label: str) -> AbstractContextManager[UnpackedImage | None]:
        if self.settings.job_image_dir is None:
            return nullcontext()
        store = JobImageStore(self.settings.job_image_dir)
        index = store.read_index()
        return store.use(index.ready.get(index.labels.get(label, "")))

    def has_program(self, name: str) -> bool:
        return shutil.which(name, path=self.search_path) is not None

    @cached_property
    def job_engine_remedy(self) -> str:
        """What jobs lack to have their own container engine."""
        if isinstance(self._isolation, IsolationFailed):
            return self._isolation.hint
        try:
            find_job_engine(self._isolation.confinement, self.search_path)
        except NoEngine as error:
            return str(error)
        return ""

    def probe_engine(self, choice: EngineChoice) -> Engine | NoEngine:
        if choice not in self._engines:
            try:
                self._engines[choice] = find_engine(choice)
            except NoEngine as error:
                self._engines[choice] = error
        return self._engines[choice]

    @cached_property
    def docker_error(self) -> str:
        """Why the user's own Docker client does not work, or an empty string."""
        return str(result) if isinstance(result := self.probe_engine("docker"), NoEngine) else ""

    @cached_property
    def podman_version(self) -> tuple[int, ...]:
        """Empty if Podman does not work, or does not answer in time."""
        engine = self.probe_engine("podman")
        return () if isinstance(engine, NoEngine) else parse_podman_version(engine.version)

    @cached_property
    def has_container_init(self) -> bool:
        return shutil.which("catatonit", path=":".join((*HELPER_DIRS, self.search_path))) is not None

    @cached_property
    def platforms(self) -> list[str]:
        return list_platforms()

    def has_docker_plugin(self, name: str) -> bool:
        return has_plugin(name, self.search_path, has_own_engine=self.is_sandboxed and not self.job_engine_remedy)

    @cached_property
    def _restricted_engine(self) -> Engine | None:
        """The machine's engine, if sandboxed jobs have to use it instead of their own."""
        if isinstance(engine := self.probe_engine(self.settings.containers), NoEngine):
            return None
        return engine if self.is_sandboxed and (self.job_engine_remedy or not engine.is_podman) else None

    @property
    def has_two_engines(self) -> bool:
        """Whether steps use the job's own engine, while its services run in the machine's."""
        return self._restricted_engine is not None and not self.job_engine_remedy

    def check_container_options(self, options: str) -> str:
        """Return why a container cannot have these options, or an empty string."""
        if "--gpus" in options or self._restricted_engine is None or isinstance(self._isolation, IsolationFailed):
            return ""
        with tempfile.TemporaryDirectory(prefix="coterie-") as directory:
            level, workspace = self._isolation.level, Workspace(Path(directory))
            try:
                ContainerRules(self._restricted_engine, "", workspace, level, ResourceLimits(), True).parse_options(
                    options
                )
            except JobStepFailed as error:
                return str(error).partition(". ")[0]
        return ""

    @cached_property
    def root_remedy(self) -> str:
        """What jobs lack to change system files with `sudo`."""
        if isinstance(self._isolation, IsolationFailed):
            return ""  # reported by itself
        if self._isolation.level == "host":
            return "" if os.geteuid() == 0 or self._has_passwordless_sudo() else USE_BWRAP
        if self._isolation.level != "bwrap":
            return USE_BWRAP
        overlay = RootlessOverlay()
        has_overlay = "/usr" in self._isolation.confinement.overlay_dirs or overlay.applies_to(self._isolation)
        return "" if has_overlay else overlay.remedy

    def _has_passwordless_sudo(self) -> bool:
        """The new session has no terminal, like a job's, so a password that the user has just typed does not count."""
        if (sudo := shutil.which("sudo", path=self.search_path)) is None:
            return False
        try:
            process = subprocess.run(
                (sudo, "-n", "true"), capture_output=True, timeout=SUDO_S_MAX, check=False, start_new_session=True
            )
        except (OSError, subprocess.TimeoutExpired):
            return False
        return process.returncode == 0

    @property
    def uses_own_sudo(self) -> bool:
        """Whether `sudo` in steps is the machine's, rather than Coterie's replacement."""
        return not self.is_sandboxed and self.has_program("sudo")

    @property
    def can_switch_users(self) -> bool:
        if os.geteuid() == 0 or isinstance(self._isolation, IsolationFailed):
            return True
        return bool(self._isolation.confinement.subordinate) if self.is_sandboxed else not self.root_remedy

    @cached_property
    def runs_as_root(self) -> bool:
        return os.geteuid() == 0

    @cached_property
    def subordinate_id_count(self) -> int:
        return ids[2] if (ids := read_subordinate_ids()) else 0

    @cached_property
    def packages(self) -> set[str]:
        return list_installed_packages()

    def find_service_package(self, service: str) -> str | None:
        """Return the package that provides a service, or None if it is installed."""
        return find_missing_package(service)
