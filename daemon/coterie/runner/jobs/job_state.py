"""The state that the steps of one job read and change, at whatever depth of composite actions they stand."""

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
    """The tools of a job. `source` is the submitted tree as a tar file; `report` is called with each step as
    it begins, `on_step` when it has ended; `service` is what GitHub's toolkit speaks to, where there are actions. For
    `causes` see known_causes."""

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
    """The state of a job while it runs."""

    def __init__(self, setting: Setting, job: PlannedJob, tools: JobTools) -> None:
        self.setting = setting
        self.tools = tools
        self.exchange = tools.exchange
        self.masker = setting.masker
        self.matchers = ProblemMatchers()
        self.hashes = FileHashes(setting.workspace.source)
        self.contexts = job_contexts(setting, job)
        self.env: dict[str, str] = {}
        self.progress: Progress = "success"
        self.reason = ""
        self.nodes: dict[int, str] = {}
        """The Node.js of this machine for actions, by the major version that they are written for."""
        self.begun: list[StepUse] = []
        """The actions of the job's own steps in the order in which they began: their `post` is run in reverse."""
        self.background: BackgroundSteps
        """The steps in the background; it is there while steps run."""
        self._path: list[str] = []
        self._defaults = _settable(default_variables(setting))
        self._fixed = _settable(fixed_variables(setting, job.job))
        self._running: dict[trio.CancelScope, Callable[[], bool]] = {}
        self._count = 0

    def next_number(self) -> int:
        """A number that no other step of the job has, for the names of its files."""
        self._count += 1
        return self._count

    def write(self, line: str) -> None:
        """Adds a line to the log, which hides secrets."""
        self.tools.log.line(line)

    def error(self, message: str) -> None:
        """Writes an error into the log."""
        for line in message.splitlines():
            self.write(f"##[error]{line}")

    def functions(self, status: Progress | None) -> dict[str, Function]:
        """The functions that depend on the job's state; `status` is the composite action's, None without one."""
        if status is None or self.progress == "cancelled":
            status = self.progress
        return {**status_functions(status), "hashFiles": self.hashes.function}

    async def run(self, command: JobCommand, listener: Listener) -> Exit:
        """Runs a command of a step: in the job's container, if it has one."""
        container = self.tools.containers.job
        return await (self.tools.processes if container is None else container).run(command, listener)

    def variables(self, env: Mapping[str, str], github: Mapping[str, str]) -> dict[str, str]:
        """The complete environment of a step's process."""
        container = self.tools.containers.job
        if container is None:
            return self.host_variables(env, github)
        return self._with_path({**container.variables, **self.container_variables(env, github)})

    def host_variables(self, env: Mapping[str, str], github: Mapping[str, str]) -> dict[str, str]:
        """The environment of a process on this machine."""
        return self._with_path({**self._defaults, **_settable(env), **self._fixed, **github})

    def container_variables(self, env: Mapping[str, str], github: Mapping[str, str]) -> dict[str, str]:
        """The variables that a container gets beside its own."""
        fixed = {name: value for name, value in self._fixed.items() if name not in OF_MACHINE}
        return {**_settable(env), **fixed, **github}

    def _with_path(self, variables: dict[str, str]) -> dict[str, str]:
        variables["PATH"] = ":".join((*self._path, variables.get("PATH", "")))
        return variables

    def take(self, effects: StepEffects) -> None:
        """Applies the values that a step wrote for those after it."""
        self.env.update(effects.env)
        self._path = with_path_added(self._path, effects.path)

    def fail(self, reason: str) -> None:
        """The job has failed, if it had not before."""
        if self.progress == "success":
            self.progress, self.reason = "failure", self.masker.mask(reason.partition("\n")[0])

    def cancel(self, reason: str) -> None:
        """Cancels the job: from now on only steps that ask for cancelled() or always() run, or go on running."""
        self.progress, self.reason = "cancelled", reason
        for scope, is_wanted in tuple(self._running.items()):
            if not is_wanted():
                scope.cancel()

    @contextmanager
    def stoppable(self, is_wanted: Callable[[], bool]) -> Generator[trio.CancelScope]:
        """Stops the work inside when the job is cancelled, unless it is still wanted then."""
        with trio.CancelScope() as scope:
            self._running[scope] = lambda: _holds(is_wanted)
            try:
                yield scope
            finally:
                del self._running[scope]


def _settable(variables: Mapping[str, str]) -> dict[str, str]:
    """The variables that a process can be given."""
    return {name: value.replace("\0", "") for name, value in variables.items() if name and "=" not in name}


def _holds(is_wanted: Callable[[], bool]) -> bool:
    try:
        return is_wanted()
    except ExpressionError:
        return False


class GuardedArtifactStore:
    """The artifact store of one job (ports.tasks.ArtifactStore), whose `masker` knows its secrets.

    It keeps nothing under a name with a secret in it: names are told to the whole coterie.
    """

    def __init__(self, store: ArtifactStore, masker: Masker) -> None:
        self._store = store
        self._masker = masker

    def artifacts(self) -> tuple[Artifact, ...]:
        """See ArtifactStore."""
        return self._store.artifacts()

    def artifacts_of(self, run: str) -> tuple[Artifact, ...]:
        """See ArtifactStore."""
        return self._store.artifacts_of(run)

    def is_taken(self, name: str) -> bool:
        """See ArtifactStore."""
        return self._store.is_taken(name)

    def keep_artifact(self, artifact: Artifact) -> None:
        """See ArtifactStore. Raises UserError for a name with a secret, too."""
        self._check("the name of the artifact", artifact.name)
        self._store.keep_artifact(artifact)

    def drop_artifact(self, name: str) -> None:
        """See ArtifactStore."""
        self._store.drop_artifact(name)

    def caches(self) -> Iterable[Cache]:
        """See ArtifactStore."""
        return self._store.caches()

    def keep_cache(self, cache: Cache) -> None:
        """See ArtifactStore. Raises UserError for a key with a secret, too."""
        self._check("the key of the cache", cache.key)
        self._store.keep_cache(cache)

    def put_file(self, path: Path) -> Cid:
        """See ArtifactStore."""
        return self._store.put_file(path)

    async def bring(self, blob: Cid) -> Path:
        """See ArtifactStore."""
        return await self._store.bring(blob)

    def _check(self, what: str, text: str) -> None:
        if self._masker.holds(text):
            raise UserError(f"{what} holds a secret, and all members would see it", "take a hash of it instead")
