"""The state that all steps of one job share, including steps nested in composite actions."""

from collections.abc import Callable, Generator, Iterable, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING

import trio

from coterie.ports.tasks import ArtifactStore, LogWriter
from coterie.runner.actions.action_finder import ActionFinder
from coterie.runner.containers.job_containers import JobContainers
from coterie.runner.files.exchange import ExchangeFolder
from coterie.runner.files.hash_files import FileHashes
from coterie.runner.jobs.cancellation import Cancellation
from coterie.runner.jobs.contexts import OF_MACHINE, Setting, default_variables, fixed_variables, job_contexts
from coterie.runner.output.masks import Masker
from coterie.runner.output.problem_matchers import ProblemMatchers
from coterie.runner.output.step_records import StepEnd, ignore_step_end
from coterie.runner.steps.background_steps import BackgroundSteps
from coterie.runner.steps.conditions import Progress, status_functions
from coterie.runner.steps.environment_files import with_path_added
from coterie.runner.steps.step_use import StepEffects, StepUse
from coterie.sandbox.isolation.job_processes import Exit, JobCommand, JobProcesses
from coterie.sandbox.output_reader import Listener
from coterie_protocols.clock.kept_files import Artifact, Cache
from coterie_protocols.errors import UserError
from coterie_protocols.names import Cid
from coterie_protocols.workflow.expressions import ExpressionError, Function
from coterie_protocols.workflow.model import PlannedJob

if TYPE_CHECKING:
    from coterie.runner.service import ToolkitService


@dataclass(frozen=True, slots=True)
class JobTools:
    """The resources that a job's steps use.

    `source` is the tar file of the submitted tree. `report` is called when a step starts, and `on_step` when it
    finishes. `service` serves GitHub's toolkit, if the job has actions that may use it. `failure_hints` maps known
    error messages to explanations.
    """

    processes: JobProcesses
    exchange: ExchangeFolder
    actions: ActionFinder
    store: ArtifactStore
    containers: JobContainers
    service: "ToolkitService | None"
    source: Path | None
    log: LogWriter
    report: Callable[[str, int], None]
    on_step: Callable[[StepEnd], None] = ignore_step_end
    cancellation: Cancellation = field(default_factory=Cancellation)
    causes: Mapping[str, str] = field(default_factory=dict[str, str])


class JobState:
    """The state of a running job."""

    def __init__(self, config: Setting, job: PlannedJob, resources: JobTools) -> None:
        self.setting = config
        self.tools = resources
        self.exchange = resources.exchange
        self.masker = config.masker
        self.matchers = ProblemMatchers()
        self.hashes = FileHashes(config.workspace.source)
        self.contexts = job_contexts(config, job)
        self.env: dict[str, str] = {}
        self.progress: Progress = "success"
        self.reason = ""
        self.nodes: dict[int, str] = {}
        """The Node.js executable for each major version that an action targets."""
        self.begun: list[StepUse] = []
        """The job's top-level action steps in start order. Their `post` stages run in reverse order."""
        self.background: BackgroundSteps
        """The job's background steps. Set only while steps are running."""
        self._path: list[str] = []
        self._defaults = _settable(default_variables(config))
        self._fixed = _settable(fixed_variables(config, job.job))
        self._running: dict[trio.CancelScope, Callable[[], bool]] = {}
        self._count = 0

    def next_number(self) -> int:
        """Return a number that is unique within the job, for naming a step's files."""
        self._count += 1
        return self._count

    def write(self, line: str) -> None:
        """Write a line to the job's log, with secrets masked."""
        self.tools.log.line(line)

    def error(self, message: str) -> None:
        """Write an error to the job's log."""
        for line in message.splitlines():
            self.write(f"##[error]{line}")

    def functions(self, status: Progress | None) -> dict[str, Function]:
        """Return the expression functions that depend on the job's state.

        `status` is the status of the enclosing composite action, or None at the top level.
        """
        if status is None or self.progress == "cancelled":
            status = self.progress
        return {**status_functions(status), "hashFiles": self.hashes.function}

    async def run(self, command: JobCommand, listener: Listener) -> Exit:
        """Run a step's command, in the job container if there is one."""
        container = self.tools.containers.job
        return await (self.tools.processes if container is None else container).run(command, listener)

    def variables(self, env: Mapping[str, str], github: Mapping[str, str]) -> dict[str, str]:
        """Return the complete environment of a step's process."""
        container = self.tools.containers.job
        if container is None:
            return self.host_variables(env, github)
        return self._with_path({**container.variables, **self.container_variables(env, github)})

    def host_variables(self, env: Mapping[str, str], github: Mapping[str, str]) -> dict[str, str]:
        """Return the environment of a process on the host."""
        return self._with_path({**self._defaults, **_settable(env), **self._fixed, **github})

    def container_variables(self, env: Mapping[str, str], github: Mapping[str, str]) -> dict[str, str]:
        """Return the variables to add to a container's base environment."""
        fixed = {name: value for name, value in self._fixed.items() if name not in OF_MACHINE}
        return {**_settable(env), **fixed, **github}

    def _with_path(self, variables: dict[str, str]) -> dict[str, str]:
        variables["PATH"] = ":".join((*self._path, variables.get("PATH", "")))
        return variables

    def take(self, effects: StepEffects) -> None:
        """Apply a step's environment and PATH changes for later steps."""
        self.env.update(effects.env)
        self._path = with_path_added(self._path, effects.path)

    def fail(self, reason: str) -> None:
        """Mark the job as failed, unless it has already failed or been cancelled."""
        if self.progress == "success":
            self.progress, self.reason = "failure", self.masker.mask(reason.partition("\n")[0])

    def cancel(self, reason: str) -> None:
        """Cancel the job. Only steps whose condition still holds, such as `always()`, continue or start."""
        self.progress, self.reason = "cancelled", reason
        for scope, should_continue in tuple(self._running.items()):
            if not should_continue():
                scope.cancel()

    @contextmanager
    def stoppable(self, should_continue: Callable[[], bool]) -> Generator[trio.CancelScope]:
        """Interrupt the block when the job is cancelled, unless `should_continue` returns True at that point."""
        with trio.CancelScope() as scope:
            self._running[scope] = lambda: _holds(should_continue)
            try:
                yield scope
            finally:
                del self._running[scope]


def _settable(variables: Mapping[str, str]) -> dict[str, str]:
    """Drop variables with invalid names, and remove NUL characters from values."""
    return {name: value.replace("\0", "") for name, value in variables.items() if name and "=" not in name}


def _holds(should_continue: Callable[[], bool]) -> bool:
    try:
        return should_continue()
    except ExpressionError:
        return False


class GuardedArtifactStore:
    """Wraps a job's artifact store (ports.tasks.ArtifactStore) to reject names and keys that contain secrets.

    Artifact names and cache keys are visible to the whole coterie.
    """

    def __init__(self, store: ArtifactStore, masker: Masker) -> None:
        self._store = store
        self._masker = masker

    def artifacts(self) -> tuple[Artifact, ...]:
        return self._store.artifacts()

    def artifacts_of(self, run: str) -> tuple[Artifact, ...]:
        return self._store.artifacts_of(run)

    def is_taken(self, name: str) -> bool:
        return self._store.is_taken(name)

    def keep_artifact(self, artifact: Artifact) -> None:
        """Store an artifact. Raise UserError if its name contains a secret."""
        self._check("the artifact name", artifact.name)
        self._store.keep_artifact(artifact)

    def drop_artifact(self, name: str) -> None:
        self._store.drop_artifact(name)

    def caches(self) -> Iterable[Cache]:
        return self._store.caches()

    def keep_cache(self, cache: Cache) -> None:
        """Store a cache. Raise UserError if its key contains a secret."""
        self._check("the cache key", cache.key)
        self._store.keep_cache(cache)

    def put_file(self, path: Path) -> Cid:
        return self._store.put_file(path)

    async def bring(self, blob: Cid) -> Path:
        return await self._store.bring(blob)

    def _check(self, description: str, text: str) -> None:
        if self._masker.holds(text):
            raise UserError(
                f"{description} contains a secret, which would be visible to all members",
                "use a hash of the secret instead",
            )
