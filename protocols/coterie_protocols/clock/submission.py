"""The `submit` and `expand` ops, and the task descriptions that they contain."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final, Literal, NamedTuple

from coterie_protocols.clock.job_files import Artifact
from coterie_protocols.clock.people import Person
from coterie_protocols.clock.placement import ExpectedRead, LargeInput
from coterie_protocols.clock.provenance import Provenance
from coterie_protocols.names import IMAGE_LABEL_PREFIX, IMPLICIT_LABELS, Cid, PeerId, Placement, RunId, UntrustedOrigin

ExecutionGuarantee = Literal["normal", "careful", "at-most-once"]
EXECUTION_GUARANTEES: Final[frozenset[str]] = frozenset({"normal", "careful", "at-most-once"})
RERUN_JOBS_MAX: Final = 64
INPUT_ARTIFACTS_MAX: Final = 300
RULES_V2: Final = 2
"""The version of the rules that a `rules` op selects. It also applies to every run that names no version."""
RULES_V3: Final = 3
"""The first version of the rules under which runs become final. A run selects it in its `submit` op."""
RULES_V4: Final = 4
"""The first version that limits the cancels for schedules and pruning, and counts one final run per trigger key."""
RULES_V5: Final = 5
"""The first version under which an unfit member's release is no lost attempt, and saved state resets their count."""


TaskRole = Literal["", "nested", "open", "lock", "close"]
"""The part that a deferred task plays in the call of a reusable workflow.

- `nested` represents a matrix of calls. It is replaced by an `open` and a `close` task for each call. It can
  also represent a deferred job whose combinations need approval, and is then replaced by their gates.
- `open` is replaced by the jobs of the called workflow. It belongs to the `close` task that follows it.
- `lock` holds a concurrency group until the tasks that need it have finished.
- `close` is the calling job itself. It combines the results and outputs of the called workflow.
"""


@dataclass(frozen=True, slots=True)
class ConcurrencyGroup:
    """A concurrency group. Only one of the runs and tasks in the group proceeds at a time. `name` is lowercase.

    The newest `pending_max` participants may wait, and older waiting ones are cancelled. With `cancel_in_progress`, the
    newest participant also cancels the one that is in progress.
    """

    name: str
    cancel_in_progress: bool = False
    pending_max: int = 1


@dataclass(frozen=True, slots=True)
class TaskSpec:
    """The description of a task that a peer can claim: one job or a whole run.

    `job` is the job's key in the workflow file, which all tasks of a matrix share. Each item in `needs` is either a job
    key, which refers to all tasks of that job, or a task id. `conditional` means that the job has an `if`, which a peer
    must evaluate. With `fail_fast`, the failure of another task of the same job cancels this one. A `max_parallel` of 0
    means no limit. A `deferred` task runs no steps: its holder evaluates the job's matrix, and the tasks in the
    resulting `Expand` op replace it. A `protected` task starts at most once, and only with the consent of a quorum.
    Matrix combinations inherit `protected` from their deferred task. The jobs of a protected call are exempt if their
    `environment` is among the call's `unprotected` ones. So is an `omitted` task, which the run's options leave out.

    An `always` task is not cancelled with its workflow, because its `if` may still hold. With `after_failure`, that
    is true only if a dependency fails. `callers` is derived and not transmitted: it has the `close` tasks of the calls
    that enclose the task, outermost first.

    `name` is the job's display name without its callers. It may be empty, and the ID is then shown instead.
    """

    id: str
    job: str
    needs: tuple[str, ...]
    labels: tuple[str, ...]
    conditional: bool = False
    continue_on_error: bool = False
    fail_fast: bool = False
    max_parallel: int = 0
    deferred: bool = False
    group: ConcurrencyGroup | None = None
    protected: bool = False
    always: bool = False
    after_failure: bool = False
    role: TaskRole = ""
    callers: tuple[str, ...] = ()
    omitted: bool = False
    environment: str = ""
    unprotected: tuple[str, ...] = ()
    name: str = ""
    state: str = ""
    """The name of the job's state, if it passes to the next run."""

    @property
    def requested_labels(self) -> tuple[str, ...]:
        """The labels that the workflow asks for."""
        labels = (label for label in self.labels if label not in IMPLICIT_LABELS)
        return tuple(label for label in labels if not label.startswith(IMAGE_LABEL_PREFIX))

    @property
    def is_expandable(self) -> bool:
        """Whether other tasks can replace this one."""
        return self.deferred and self.role not in ("lock", "close")


@dataclass(frozen=True, slots=True)
class TriggerKey:
    """The trigger of a run of a registered workflow, such as `schedule/0 5 * * */1766466000000`.

    Only one run is executed for each trigger key.
    """

    workflow: str
    key: str


@dataclass(frozen=True, slots=True)
class Rerun:
    """A reference to the run that a submission repeats. `attempt` counts from the first run of the series.

    If `failed` is set, only unsuccessful tasks are executed again. If `job` is set to a job key or a task id, only that
    job and `other_jobs` are executed again. In both cases, dependent tasks are executed again too. All other tasks keep
    their results (see `reruns`). `first` is the run whose `github.run_id` the rerun keeps.
    """

    run: RunId
    attempt: int
    failed: bool = False
    job: str = ""
    first: RunId | None = None
    other_jobs: tuple[str, ...] = ()

    @property
    def jobs(self) -> frozenset[str]:
        return frozenset((self.job, *self.other_jobs) if self.job else ())


@dataclass(frozen=True, slots=True)
class RunFacts:
    """The submitter's description of a run, which machines check against their policies (see `policy`).

    An empty string means unknown. `actions` maps each job key to the actions from other repositories that the job uses,
    and is None if there are too many. `tags` maps each job key to its tags (see `workflow.tags`), with "" as the key
    for tags that apply to all jobs. `workflow` is the path of the workflow file.
    """

    repository: str = ""
    ref: str = ""
    actions: Mapping[str, tuple[str, ...]] | None = None
    tags: Mapping[str, tuple[str, ...]] = field(default_factory=dict[str, tuple[str, ...]])
    workflow: str = ""
    provenance: Provenance | None = None
    is_trial: bool = False
    """Whether the run is not a result of its ref, because it has uncommitted changes or is a debug run."""
    pause_s: int = 0
    """For a debug run, how long a failed job stays paused. Otherwise 0."""
    untrusted: UntrustedOrigin = ""
    """Read this through `get_declared_origin`, which also understands the facts of older releases."""
    kind: str = ""
    """Read this through `read_run_kind`, which also understands the runs that have none."""
    secret_jobs: tuple[str, ...] = ()
    """The keys of the jobs that a temporary member runs only with the privilege `secrets`."""


class TransitionRef(NamedTuple):
    """A transition, with enough of its context to tell that it has lost even if it never arrives."""

    chain: str
    parent: str
    id: str


@dataclass(frozen=True, slots=True)
class ForgeOrder:
    """The place of a run in the history of its ref, and the transitions that must be confirmed for it to count.

    `chain` is empty if the run has no such place. `lacks_quorum` is set if the submitter had been waiting for a quorum
    for so long that ordinary jobs need not wait again.
    """

    chain: str = ""
    position: int = 0
    awaited: tuple[TransitionRef, ...] = ()
    lacks_quorum: bool = False


@dataclass(frozen=True, slots=True)
class Submit:
    """The submission of a run.

    `plan` and `source` are blobs. `priority` ranges from 1.0 (critical) to 6.0 and above.
    """

    workflow: str
    event: str
    plan: Cid
    source: Cid | None
    inputs: Mapping[str, str]
    priority: float
    placement: Placement
    guarantee: ExecutionGuarantee
    retries: int
    tasks: tuple[TaskSpec, ...]
    group: ConcurrencyGroup | None = None
    trigger_key: TriggerKey | None = None
    rerun: Rerun | None = None
    facts: RunFacts | None = None
    rules: int = RULES_V2
    """The version of the rules that the run follows. The replica sets it when it records the submission."""
    epoch: int = 0
    """The position at which the voters of the run were appointed."""
    order: int = 0
    """Determines which of two runs with protected jobs is newer.

    It is the time of submission in Unix milliseconds, but always greater than that of any run that the submitter knew.
    """
    large_inputs: tuple[LargeInput, ...] = ()
    reads: tuple[ExpectedRead, ...] = ()
    preferred: tuple[tuple[str, PeerId], ...] = ()
    """Task ids in ascending order, each with the member that should claim it first."""
    forge_order: ForgeOrder | None = None
    person: Person | None = None
    """The person who asked for this rerun or dispatch."""
    artifacts: tuple[Artifact, ...] = ()
    """The artifacts that the run starts with. Unlike `source`, each goes only to the jobs that read it."""

    @property
    def is_debug(self) -> bool:
        """Whether users may open shells in the run's failed jobs."""
        return self.facts is not None and self.facts.pause_s > 0


@dataclass(frozen=True, slots=True)
class Expand:
    """The matrix combinations of a deferred task, as evaluated by the holder of `claim`.

    The op takes effect only if the `done` for that claim is the task's result.
    """

    run: RunId
    task: str
    attempt: int
    claim: Cid
    tasks: tuple[TaskSpec, ...]
