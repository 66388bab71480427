"""The state that all steps of one job share, including steps nested in composite actions."""

from collections.abc import Callable, Generator, Iterable, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING

import trio

from coterie.actions.runner.actions.action_finder import ActionFinder
from coterie.actions.runner.containers.job_containers import JobContainers
from coterie.actions.runner.files.exchange import ExchangeDirectory
from coterie.actions.runner.files.hash_files import FileHashes
from coterie.actions.runner.jobs.cancellation import Cancellation, Timeouts
from coterie.actions.runner.jobs.contexts import (
    HOST_ONLY_VARIABLES,
    JobConfig,
    build_base_contexts,
    build_default_variables,
    build_fixed_variables,
)
from coterie.actions.runner.jobs.feature_actions import FindFeatureAction, RunningJob, find_no_action
from coterie.actions.runner.jobs.job_trace import JobTrace
from coterie.actions.runner.jobs.value_budget import ValueBudget
from coterie.actions.runner.output.masks import MaskedLog, Masker
from coterie.actions.runner.output.problem_matchers import ProblemMatchers
from coterie.actions.runner.output.step_lines import StepLines
from coterie.actions.runner.output.step_records import StepResult, ignore_step_result
from coterie.actions.runner.reports.search import ReportSearch
from coterie.actions.runner.spares import JobSpares
from coterie.actions.runner.steps.attestation_subjects import AttestationSubjects
from coterie.actions.runner.steps.background_steps import BackgroundSteps
from coterie.actions.runner.steps.conditions import Progress, build_status_functions
from coterie.actions.runner.steps.environment_files import prepend_paths
from coterie.actions.runner.steps.step_use import JobStepFailed, StepEffects, StepInstance
from coterie.node.ports.tasks import ArtifactStore
from coterie.sandbox.isolation.job_processes import CommandOutput, Exit, JobCommand, JobProcesses
from coterie.sandbox.untrusted_files import FILE_SYSTEM_ROOT
from coterie_protocols.clock.job_files import Artifact, Cache
from coterie_protocols.errors import UserError
from coterie_protocols.names import Cid
from coterie_protocols.workflow.authority.job_access import FULL_CACHE_ACCESS, CacheAccess
from coterie_protocols.workflow.expressions import ExpressionError, Function
from coterie_protocols.workflow.expressions.evaluator import ObservedFunctions
from coterie_protocols.workflow.model import PlannedJob

if TYPE_CHECKING:
    from coterie.actions.runner.service import ToolkitService
    from coterie.actions.runner.service.gateway import Gateway
    from coterie.node.ports.debugger import Debugger


@dataclass(frozen=True, slots=True)
class JobResources:
    """The resources that a job's steps use.

    `source` is the tar file of the submitted tree. `report` is called when a step starts, and `on_step` when it
    finishes. `service` serves GitHub's toolkit, if the job has actions that may use it. `failure_hints` maps known
    error messages to explanations.
    """

    processes: JobProcesses
    exchange: ExchangeDirectory
    actions: ActionFinder
    store: "GuardedArtifactStore"
    containers: JobContainers
    service: "ToolkitService | None"
    source: Path | None
    log: MaskedLog
    report: Callable[[str, int], None]
    on_step: Callable[[StepResult], None] = ignore_step_result
    cancellation: Cancellation = field(default_factory=Cancellation)
    failure_hints: Mapping[str, str] = field(default_factory=dict[str, str])
    gateway: "Gateway | None" = None
    debugger: "Debugger | None" = None
    is_strict: bool = False
    spares: JobSpares | None = None
    find_feature_action: FindFeatureAction = find_no_action


class JobRuntimeState:
    """The state of a running job."""

    def __init__(self, config: JobConfig, job: PlannedJob, resources: JobResources) -> None:
        self.config = config
        self.definition = job
        self.resources = resources
        self.exchange = resources.exchange
        self.masker = config.masker
        self.matchers = ProblemMatchers()
        self.budget = ValueBudget()
        self.hashes = FileHashes(resources.processes, config.workspace, config.trace)
        self.readable_root = config.workspace.root.resolve() if resources.is_strict else FILE_SYSTEM_ROOT
        """The directory in which the runner may look at the files that steps name."""
        self.contexts = build_base_contexts(config, job)
        self.env: dict[str, str] = {}
        self.progress: Progress = "success"
        self.reason = ""
        self.explanations: dict[str, None] = {}
        """The failure hints seen so far. A background server can print one long before a step fails."""
        self.subjects = AttestationSubjects(config.workspace)
        self.nodes: dict[int, str] = {}
        """The Node.js executable for each major version that an action targets."""
        self.container_problem: str | None = None
        """Why built-in actions cannot run in the job container: empty if they can, and None until one has tried."""
        self.started_actions: list[StepInstance] = []
        """The job's top-level action steps in start order. Their `post` stages run in reverse order."""
        self.background: BackgroundSteps
        """The job's background steps. Set only while steps are running."""
        self.running_job: RunningJob
        """What the actions of features get. Set only while steps are running."""
        self.timeouts = Timeouts()
        self.reports = ReportSearch(config.workspace, config.shard.suite if config.shard else "")
        self.missing_share = ""
        """Why a shard may not have run the tests that the other shards skip."""
        self.step_lines = StepLines()
        self.step_numbers = count(1)
        self._path: list[str] = []
        self._defaults = _sanitize_variables(build_default_variables(config))
        self._fixed = _sanitize_variables(build_fixed_variables(config, job.job))
        self._gateway_variables: dict[str, str] = {}
        self.api_url = self._fixed["GITHUB_API_URL"]
        """The value of `github.api_url`. It changes once a job container is connected to the gateway."""
        self._running: dict[trio.CancelScope, Callable[[], bool]] = {}
        self._count = 0

    def allocate_number(self) -> int:
        """Return a number that is unique within the job, for naming a step's files."""
        self._count += 1
        return self._count

    def write(self, line: str) -> None:
        """Write a line to the job's log, with secrets masked."""
        self.resources.log.handle_line(line)

    def write_for_step(self, step: str, line: str) -> None:
        """Like `write`, for a line that belongs to the top-level step with this ID."""
        first = self.resources.log.line_count + 1
        self.write(line)
        self.step_lines.add(step, first, self.resources.log.line_count)

    def error(self, message: str) -> None:
        """Write an error to the job's log."""
        for line in message.splitlines():
            self.write(f"##[error]{line}")

    def build_functions(self, status: Progress | None) -> dict[str, Function]:
        """Return the expression functions that depend on the job's state.

        `status` is the status of the enclosing composite action, or None at the top level.
        """
        if status is None or self.progress == "cancelled":
            status = self.progress
        functions, trace = {**build_status_functions(status), "hashFiles": self.hashes.get_hash}, self.config.trace
        return ObservedFunctions(functions, trace.record_expression if trace.is_enabled else None, self.budget.charge)

    async def connect_container(self) -> None:
        """Make the job's token work in the job container, if the job has both."""
        gateway, container = self.resources.gateway, self.resources.containers.job
        if gateway is not None and container is not None and await self._connect(gateway):
            self._gateway_variables = gateway.build_container_variables(container.variables)
            self.api_url = gateway.urls["api_url"]

    async def connect_action_container(self, env: Mapping[str, str]) -> tuple[list[str], dict[str, str]]:
        """Return the network options and the environment with which the job's token works in an action's container."""
        gateway = self.resources.gateway
        if gateway is None or not (container_id := await self._connect(gateway)):
            return self.resources.containers.build_network_options(), dict(env)
        variables = self._route_gh({**env, **gateway.build_container_variables(env)}, is_container=True)
        return ["--network", f"container:{container_id}"], variables

    async def _connect(self, gateway: "Gateway") -> str:
        """Return the ID of a container that can reach the gateway, or an empty string after a warning."""
        try:
            return await gateway.connect_containers(self.resources.containers)
        except (JobStepFailed, OSError) as error:
            self.write(
                f"##[warning]github.token does not work in containers: {error}. The container engine must run on this "
                "machine; otherwise pass a token of your own."
            )
            return ""

    def _route_gh(self, env: dict[str, str], *, is_container: bool) -> dict[str, str]:
        gh = self.resources.gateway.gh if self.resources.gateway else None
        return env if gh is None else env | gh.build_variables(env, is_container=is_container)

    async def run(self, command: JobCommand, listener: CommandOutput) -> Exit:
        """Run a step's command, in the job container if there is one."""
        container = self.resources.containers.job
        return await (self.resources.processes if container is None else container).run(command, listener)

    def build_variables(self, env: Mapping[str, str], github: Mapping[str, str]) -> dict[str, str]:
        """Return the complete environment of a step's process."""
        container = self.resources.containers.job
        if container is None:
            return self.build_host_variables(env, github)
        variables = {**container.variables, **self._gateway_variables, **self.build_container_variables(env, github)}
        urls = {name: url for name, url in self._gateway_variables.items() if name.startswith("GITHUB_")}
        return self._prepend_path(self._route_gh(variables | urls, is_container=True))

    def build_host_variables(self, env: Mapping[str, str], github: Mapping[str, str]) -> dict[str, str]:
        """Return the environment of a process on the host."""
        variables = {**self._defaults, **_sanitize_variables(env), **self._fixed, **github}
        return self._prepend_path(self._route_gh(variables, is_container=False))

    def build_container_variables(self, env: Mapping[str, str], github: Mapping[str, str]) -> dict[str, str]:
        """Return the variables to add to a container's base environment."""
        fixed = {name: value for name, value in self._fixed.items() if name not in HOST_ONLY_VARIABLES}
        return {**_sanitize_variables(env), **fixed, **github}

    def _prepend_path(self, variables: dict[str, str]) -> dict[str, str]:
        variables["PATH"] = ":".join((*self._path, variables.get("PATH", "")))
        return variables

    def apply_effects(self, effects: StepEffects) -> None:
        """Apply a step's environment and PATH changes for later steps."""
        self.env.update(effects.env)
        self._path = prepend_paths(self._path, effects.path)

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
            self._running[scope] = lambda: _evaluate_or_false(should_continue)
            try:
                yield scope
            finally:
                del self._running[scope]


def _sanitize_variables(variables: Mapping[str, str]) -> dict[str, str]:
    """Drop variables with invalid names, and remove NUL characters from values."""
    return {name: value.replace("\0", "") for name, value in variables.items() if name and "=" not in name}


def _evaluate_or_false(should_continue: Callable[[], bool]) -> bool:
    try:
        return should_continue()
    except ExpressionError:
        return False


class GuardedArtifactStore:
    """Wraps a job's artifact store (ports.tasks.ArtifactStore) to reject names and keys that contain secrets.

    Artifact names and cache keys are visible to the whole coterie. The wrapper also enforces `cache-mode`.
    """

    def __init__(
        self,
        store: ArtifactStore,
        masker: Masker,
        cache_access: CacheAccess = FULL_CACHE_ACCESS,
        debugger: "Debugger | None" = None,
        trace: JobTrace | None = None,
    ) -> None:
        self._trace = trace or JobTrace()
        self._debugger = debugger
        self._store = store
        self._cache_access = cache_access
        self._masker = masker
        self._tolerant_steps = 0
        self._uploaded: set[str] = set()

    @contextmanager
    def tolerate_conflicts(self) -> Generator[None]:
        """Keep the uploads within the block from failing the job later, if another job turns out to own their names."""
        self._tolerant_steps += 1
        try:
            yield
        finally:
            self._tolerant_steps -= 1

    def list_artifacts(self) -> tuple[Artifact, ...]:
        artifacts = self._store.list_artifacts()
        self._trace.record_artifacts(artifact for artifact in artifacts if artifact.name not in self._uploaded)
        return artifacts

    def list_run_artifacts(self, run: str) -> tuple[Artifact, ...]:
        self._trace.record_run_lookup()
        return self._store.list_run_artifacts(run)

    def has_artifact(self, name: str) -> bool:
        return self._store.has_artifact(name)

    def add_artifact(self, artifact: Artifact) -> None:
        """Store an artifact. Raise UserError if its name contains a secret."""
        self._reject_secret("the artifact name", artifact.name)
        self._uploaded.add(artifact.name)
        self._store.add_artifact(replace(artifact, is_exclusive=False) if self._tolerant_steps else artifact)

    async def publish_artifact(self, artifact: Artifact) -> None:
        await self._store.publish_artifact(artifact)

    def delete_artifact(self, name: str) -> None:
        self._trace.block("it deleted an artifact")
        self._store.delete_artifact(name)

    def list_caches(self) -> Iterable[Cache]:
        return self._store.list_caches() if "restore" in self._cache_access else ()

    def add_cache(self, cache: Cache) -> None:
        """Store a cache. Raise UserError if its key contains a secret, or if the job may not save caches."""
        if self._debugger is not None and self._debugger.is_touched:
            raise UserError("a debugged run saves no caches")
        if "save" not in self._cache_access:
            raise UserError(
                "the job's cache-mode does not allow saving caches; on the default branch, it is `read` unless the "
                "event is a push, a schedule or a dispatch"
            )
        if self._trace.is_tainted:
            raise UserError("the job could receive reused artifacts or outputs of another ref, so it saves no caches")
        self._reject_secret("the cache key", cache.key)
        self._trace.saved.append(cache)
        self._store.add_cache(cache)
        self._trace.unfinished_saves.discard((cache.key, cache.version))

    async def publish_cache(self, cache: Cache) -> None:
        await self._store.publish_cache(cache)

    def put_file(self, path: Path) -> Cid:
        return self._store.put_file(path)

    async def fetch(self, blob: Cid, size_bytes: int = 0) -> Path:
        path = await self._store.fetch(blob, size_bytes)
        if self._trace.is_enabled:
            for cache in self.list_caches():
                if cache.blob == blob:
                    self._trace.record_restore(cache)
        return path

    def _reject_secret(self, description: str, text: str) -> None:
        if self._masker.reveals_secret(text):
            raise UserError(
                f"{description} contains a secret, which would be visible to all members",
                "use a hash of the secret instead",
            )
