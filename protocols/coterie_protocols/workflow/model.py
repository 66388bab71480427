"""The data model of a workflow, which the parser produces, the planner expands and the runner executes.

Strings that can contain `${{ … }}` are stored unevaluated and are called templates. `Expr` represents a non-string
scalar (a number or a boolean) that was written as an expression.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final, Literal, NamedTuple

from coterie_protocols.names import PeerId
from coterie_protocols.workflow.run_metadata import RunMetadata

Json = None | bool | int | float | str | list["Json"] | dict[str, "Json"]
Severity = Literal["error", "warning"]

JOBS_MAX: Final = 10_000
"""The maximum number of jobs in a plan, counting each matrix combination."""


class Position(NamedTuple):
    """A one-based line and column in a file."""

    line: int
    column: int


@dataclass(frozen=True, slots=True)
class Problem:
    """An error or warning in a file.

    If the problem is in the middle of a value, `holder` is the start of that value, which is the position that GitHub
    reports.
    """

    message: str
    position: Position
    severity: Severity = "error"
    holder: Position | None = None


@dataclass(frozen=True, slots=True)
class Expr:
    """The source of an expression, without its `${{ }}`."""

    source: str


@dataclass(frozen=True, slots=True)
class Step:
    """A step. Exactly one of `run`, `uses`, `wait` and `cancel` is set.

    `id` is unique within the job; generated ids start with `__`. A `background` step does not block the next step.
    `wait` lists the background steps to wait for, or is empty to wait for all of them. `cancel` is the step to stop.
    """

    id: str
    position: Position
    name: str | None = None
    run: str | None = None
    uses: str | None = None
    with_: Mapping[str, str] = field(default_factory=dict[str, str])
    env: Mapping[str, str] = field(default_factory=dict[str, str])
    if_: str | None = None
    shell: str | None = None
    working_directory: str | None = None
    timeout_minutes: float | Expr | None = None
    continue_on_error: bool | Expr = False
    background: bool = False
    wait: tuple[str, ...] | None = None
    cancel: str | None = None


@dataclass(frozen=True, slots=True)
class Defaults:
    """The `defaults.run` of a workflow or job. Both fields are templates."""

    shell: str | None = None
    working_directory: str | None = None


@dataclass(frozen=True, slots=True)
class Strategy:
    """The `strategy` context of a matrix job. A `max_parallel` of 0 means unlimited."""

    fail_fast: bool = True
    job_index: int = 0
    job_total: int = 1
    max_parallel: int = 0


@dataclass(frozen=True, slots=True)
class InputSpec:
    """An input of `workflow_dispatch` or `workflow_call`. For `workflow_call`, the default can contain expressions."""

    type: Literal["string", "boolean", "choice", "number", "environment"] = "string"
    required: bool = False
    default: str | None = None
    options: tuple[str, ...] = ()
    description: str = ""


@dataclass(frozen=True, slots=True)
class Concurrency:
    """The evaluated `concurrency` of a workflow or job. `group` is case-insensitive.

    `pending_max` is the number of runs or jobs that can wait for the active one: 1, or 100 with `queue: max`.
    """

    group: str
    cancel_in_progress: bool = False
    pending_max: int = 1


@dataclass(frozen=True, slots=True)
class Trigger:
    """An event that triggers a workflow, with its filters. A filter that is not specified is None.

    `schedules` holds the (cron, time zone) pairs of `schedule`, and `workflows` holds the names for `workflow_run`.
    """

    event: str
    branches: tuple[str, ...] | None = None
    branches_ignore: tuple[str, ...] | None = None
    tags: tuple[str, ...] | None = None
    tags_ignore: tuple[str, ...] | None = None
    paths: tuple[str, ...] | None = None
    paths_ignore: tuple[str, ...] | None = None
    types: tuple[str, ...] | None = None
    workflows: tuple[str, ...] | None = None
    schedules: tuple[tuple[str, str], ...] = ()


@dataclass(frozen=True, slots=True)
class Interface:
    """The inputs, secrets and outputs that a reusable workflow declares in `on.workflow_call`.

    `secrets` maps each name to whether it is required. `outputs` are templates that can use the `jobs` context.
    """

    inputs: Mapping[str, InputSpec] = field(default_factory=dict[str, InputSpec])
    secrets: Mapping[str, bool] = field(default_factory=dict[str, bool])
    outputs: Mapping[str, str] = field(default_factory=dict[str, str])


@dataclass(frozen=True, slots=True)
class Call:
    """An unevaluated call to a reusable workflow. `secrets` is None for `secrets: inherit`."""

    uses: str
    with_: Mapping[str, bool | float | str] = field(default_factory=dict[str, bool | float | str])
    secrets: Mapping[str, str] | None = field(default_factory=dict[str, str])


@dataclass(frozen=True, slots=True)
class Container:
    """A job's `container` or one of its `services`. Every string is a template.

    If the whole container is a single expression, that expression is stored in `image`, and it can evaluate to a
    mapping with the other fields.
    """

    image: str
    env: Mapping[str, str] = field(default_factory=dict[str, str])
    ports: tuple[str, ...] = ()
    volumes: tuple[str, ...] = ()
    options: str = ""
    username: str = ""
    password: str = ""
    entrypoint: str = ""
    command: str = ""


@dataclass(frozen=True, slots=True)
class PlannedJob:
    """A task in a plan: a job, or one combination of a job's matrix.

    `id` is unique within the plan. It is the job's key, followed by any matrix values, as in `test (3.12, linux)`.
    `needs` holds the ids of all tasks of the job's dependencies, and `needs_jobs` the keys of those jobs. `stage` is
    zero-based.

    A `deferred` job is a placeholder for all of its matrix jobs, because its matrix, labels or limits depend on the
    results of its dependencies. `deferred_jobs.expand_job` expands it once they are available. A job with a `call` runs
    a reusable workflow and has no steps.

    `id`, `name`, `labels`, `concurrency` and `environment` are already evaluated. They must never be treated as
    templates, even if they contain `${{`.
    """

    id: str
    job: str
    name: str
    position: Position
    needs: tuple[str, ...]
    needs_jobs: tuple[str, ...]
    labels: tuple[str, ...]
    stage: int
    steps: tuple[Step, ...]
    if_: str | None = None
    env: Mapping[str, str] = field(default_factory=dict[str, str])
    defaults: Defaults = Defaults()
    outputs: Mapping[str, str] = field(default_factory=dict[str, str])
    matrix: Mapping[str, Json] = field(default_factory=dict[str, Json])
    strategy: Strategy = Strategy()
    timeout_minutes: float | Expr | None = None
    continue_on_error: bool | Expr = False
    deferred: bool = False
    call: Call | None = None
    concurrency: Concurrency | None = None
    environment: str | None = None
    container: Container | None = None
    services: Mapping[str, Container] = field(default_factory=dict[str, Container])
    environment_url: str | None = None
    """A template, which is evaluated when the job ends."""
    is_deployment: bool = True
    state: str = ""
    """The evaluated name of its state, if that has one."""


@dataclass(frozen=True, slots=True)
class Plan:
    """The plan of a run. Each job comes after its dependencies, and `run_name` is the evaluated `run-name`."""

    file: str
    name: str
    run_name: str | None
    events: tuple[str, ...]
    inputs: Mapping[str, InputSpec]
    env: Mapping[str, str]
    defaults: Defaults
    jobs: tuple[PlannedJob, ...]
    warnings: tuple[Problem, ...] = ()
    triggers: tuple[Trigger, ...] = ()
    concurrency: Concurrency | None = None
    interface: Interface = field(default_factory=Interface)


@dataclass(frozen=True, slots=True)
class RunOptions:
    """The choices that apply to all jobs of a run.

    `matrix` has the values to run for each matrix key, and `env` overrides the environment variables of every job. With
    `skips_other_platforms`, a job is skipped if it has a Windows or macOS label that is not in `offered_labels`.
    `has_rules_v3` is false in local runs, and in stored runs that were planned before version 3 of the rules. If
    `name_style` is the type of a forge, each task has the name that this forge gives to its job. `images` has the
    ID of the image in which the jobs with a label run. `has_pattern_secrets` is true if the run gets a shared secret
    through a pattern of repositories.
    """

    matrix: Mapping[str, tuple[str, ...]] = field(default_factory=dict[str, tuple[str, ...]])
    env: Mapping[str, str] = field(default_factory=dict[str, str])
    skips_other_platforms: bool = False
    offered_labels: tuple[str, ...] = ()
    has_rules_v3: bool = False
    name_style: str = ""
    images: Mapping[str, str] = field(default_factory=dict[str, str])
    has_pattern_secrets: bool = False
    has_state: bool = False
    """Whether a job of the run, or of a workflow that it calls, may have state."""


DEFAULT_OPTIONS: Final = RunOptions()


@dataclass(frozen=True, slots=True)
class Submission:
    """The content of the plan blob: everything that a worker needs for a run, except for the source tree.

    - `inputs` have the types that the workflow declares, so they can be booleans and numbers.
    - `files` holds the workflow's source under `plan.file`, and the source of each reusable workflow that it calls,
      directly or indirectly, under its `uses`.
    - `variables` holds the configuration variables by environment. The environment "" applies to all jobs.
    - `secrets` has the same structure, sealed for the members.
    - `environments` maps each restricted environment to the reason why it is denied, or to "" if it requires approval.
    - `approvers` has the stored list of approvers of each environment (see `approval.join_approvers`).
    - `shared_secrets` names the secrets, by environment, that are copies of shared secrets.
    - `splits` has the test files of each shard, by suite and job ID (see `planning.splits`).
    - `known_skips` has, by suite, the `JobTests.skip_ids` of the run that provided the durations.
    """

    plan: Plan
    event: str
    payload: Mapping[str, Json]
    inputs: Mapping[str, Json]
    git: RunMetadata
    files: Mapping[str, str] = field(default_factory=dict[str, str])
    variables: Mapping[str, Mapping[str, str]] = field(default_factory=dict[str, Mapping[str, str]])
    secrets: str = ""
    environments: Mapping[str, str] = field(default_factory=dict[str, str])
    shared_secrets: Mapping[str, tuple[str, ...]] = field(default_factory=dict[str, tuple[str, ...]])
    approvers: Mapping[str, tuple[PeerId, ...]] = field(default_factory=dict[str, tuple[PeerId, ...]])
    options: RunOptions = DEFAULT_OPTIONS
    splits: Mapping[str, Mapping[str, tuple[str, ...]]] = field(default_factory=dict[str, dict[str, tuple[str, ...]]])
    known_skips: Mapping[str, str] = field(default_factory=dict[str, str])
