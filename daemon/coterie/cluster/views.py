"""API views of runs. Their fields map directly to the JSON keys of the API and of every `--json` output.

Keys are stable: they may be added, but never renamed or removed.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Literal

from coterie.formats.map_progress import Activity, ErrorGroup, FailedItem
from coterie_protocols.clock.ops import Status
from coterie_protocols.names import RUN_CHARS_SHOWN as RUN_CHARS_SHOWN
from coterie_protocols.replica.queries.finality import Finality
from coterie_protocols.results import get_conclusion, is_failed_job
from coterie_protocols.run_kinds import RunKind
from coterie_protocols.scheduling.runs.run import RunStatus
from coterie_protocols.scheduling.runs.run_summary import Conclusion
from coterie_protocols.scheduling.tasks.step_records import Annotation, FailedTest, LineRange

JobStatus = Literal["waiting", "queued", "running"] | Status
AttemptStatus = Literal["running", "released", "lost"] | Status


@dataclass(frozen=True, slots=True)
class ObstacleView:
    """A group of machines that cannot run a job for the same reason (`why`), which is empty if they can run it.

    `peers` lists the first few machines, and `count` is their total number.
    """

    why: str
    peers: tuple[str, ...]
    count: int


@dataclass(frozen=True, slots=True)
class AttemptView:
    """An attempt at a job. It is `released` if its machine gave it up, and `lost` if that machine reported nothing.

    `superseded` means that the attempt is over and does not determine the job's result.
    """

    attempt: int
    peer: str
    status: AttemptStatus
    reason: str
    started_at: str
    ended_at: str | None
    superseded: bool


@dataclass(frozen=True, slots=True)
class PauseView:
    """A job that is paused at a failed step. `id` identifies this pause, and `command` attaches to it."""

    id: str
    run: str
    job: str
    step: str
    expires_at: str
    command: str


@dataclass(frozen=True, slots=True)
class PersonView:
    """A user of a forge, on whose behalf the member `vouched_by` acted."""

    host: str
    id: str
    login: str
    vouched_by: str


@dataclass(frozen=True, slots=True)
class JobView:
    """A job of a run. Times are RFC 3339 in UTC, with milliseconds. `peer` is the machine that runs or ran the job.

    `kept_from` is the earlier run whose result the job has. If no member may run the job, `refused_by` gives the
    reasons of the members with the `work` role. If the job is waiting only for approval, `approvers` lists the peers
    that can approve it, and users and teams as `user:HOST/ID/LOGIN` and `team:HOST/ORG/SLUG`. `approval` contains the
    approver's name and comment.
    """

    id: str
    job: str
    status: JobStatus
    peer: str | None
    attempt: int
    started_at: str | None
    ended_at: str | None
    needs: tuple[str, ...]
    labels: tuple[str, ...]
    step: str | None
    reason: str
    log: str | None
    outputs: Mapping[str, str]
    kept_from: str | None = None
    refused_by: tuple[ObstacleView, ...] = ()
    approvers: tuple[str, ...] = ()
    approval: str = ""
    priority_now: float | None = None
    """The effective priority of a queued job, which rises as the job waits."""
    attempts: tuple[AttemptView, ...] = ()
    is_protected: bool = False
    environments: tuple[str, ...] = ()
    """The environments for which the job needs or has received an approval."""
    pauses: tuple[PauseView, ...] = ()
    """Set while the job is paused. A run that is placed as a whole can have several paused jobs."""
    is_spare: bool = False
    """Whether the job is a pilot that its list does not wait for, or that has ended without running."""
    is_dispatcher: bool = False
    """Whether the job hands out the items of a list. It needs no slot."""
    placement_note: str = ""
    """Why a running or finished job went to its machine."""
    is_tolerated: bool = False
    """Whether the job failed with `continue-on-error`, so that it does not fail the run."""
    name: str = ""
    """The name to show: the job's evaluated `name` after those of its callers, or else its ID."""
    decided_by: PersonView | None = None
    """The person who approved or rejected the job."""
    reuse: str = ""
    """`reused` if an identical job's result took its place, `ran` if none did, or `off` without the option."""
    reused_from: str | None = None
    """The run in which the identical job ran."""
    reuse_note: str = ""
    """Why the job was or was not reused."""
    has_failed: bool = field(default=False, init=False)
    """Whether the job failed or timed out. The status of a job that timed out is `cancelled`."""

    def __post_init__(self) -> None:
        object.__setattr__(self, "has_failed", is_failed_job(self.status, self.reason))


@dataclass(frozen=True, slots=True)
class MapMachineView:
    """A machine's part in a list. `rate` is in items per second, and `running` counts its items in progress."""

    name: str
    activity: Activity
    done: int
    failed: int
    running: int
    rate: float | None


@dataclass(frozen=True, slots=True)
class MapView:
    """A distributed map. The job with its `id` gathers the results of the jobs in `parts`.

    `total` is null until its items are known. `rate` is in items per second. `failures` has the first failed items.
    """

    id: str
    status: JobStatus
    started_at: str | None
    needs: tuple[str, ...]
    total: int | None
    done: int
    failed: int
    rate: float | None
    remaining_s: float | None
    summary: str
    failures: tuple[FailedItem, ...]
    parts: tuple[str, ...]
    troubled_parts: tuple[str, ...]
    """The parts that need rows of their own, because they have another problem than failed items."""
    output_bytes: int | None = None
    """The size of the results of a command's list."""
    dispatcher: str = ""
    """The job that hands out the items. A map that runs in batches has none, and lacks the following."""
    problem: str = ""
    """Why the list has ended early, unless that was because of its items' failures."""
    errors: tuple[ErrorGroup, ...] = ()
    """The commonest ones."""
    machines: tuple[MapMachineView, ...] = ()
    history: tuple[tuple[int, int], ...] = ()
    """Times in Unix milliseconds, each with the number of items that had finished."""
    has_outputs: bool = False
    """Whether the command has output directories."""


@dataclass(frozen=True, slots=True)
class RunView:
    """A run. Any peer can return it. `occasion` is the trigger key of a run that started automatically.

    `rerun_of` is the original run of a rerun, and `run_attempt` is the initial value of `github.run_attempt`. `limits`
    describes, by machine, the limits that the submitter has reached; those machines do not claim the run's jobs.
    `is_trial` is true if the source tree has uncommitted changes, or if the run `is_debug`: its failed jobs pause.
    """

    run: str
    status: RunStatus
    workflow: str
    event: str
    submitter: str
    priority: float
    placement: str
    submitted_at: str
    ended_at: str | None
    jobs: tuple[JobView, ...]
    occasion: str | None = None
    rerun_of: str | None = None
    run_attempt: int = 1
    limits: Mapping[str, str] = field(default_factory=dict[str, str])
    is_trial: bool = False
    is_debug: bool = False
    warnings: tuple[str, ...] = ()
    finality: Finality = "unsupported"
    """`pending` until the run ends, then `provisional`, and `final` once the result can no longer change."""
    finality_note: str = ""
    missing_voters: tuple[str, ...] = ()
    """The unreachable voters, if too few are reachable for a quorum."""
    is_delivery_held: bool = False
    """Whether clients should wait with the results, because this machine has lost the quorum during the run."""
    cancelled_by: str | None = None
    """The peer that cancelled the run. It is also set if the jobs finished before they could be stopped."""
    cancelled_at: str | None = None
    cancel_reason: str = ""
    conclusion: Conclusion = field(default="queued", init=False)
    """The status, or `skipped` if the run skipped all its jobs. The status of such a run is `success`."""
    is_restricted: bool = False
    """Whether its `authority` withholds something that an ordinary run has."""
    authority: str = ""
    """A sentence about what the run's jobs may do, and who requested it."""
    duplicate_of: str | None = None
    """The run that counts for this run's event, if two members started one. Lists omit an ended duplicate."""
    can_rerun: bool = True
    """False for the request to approve a fork's commit, and for the runs of a rejected commit."""
    is_shadow: bool = False
    """Whether it is a trial run beside the forge's own run of the same commit."""
    person: PersonView | None = None
    """The person who dispatched or reran it."""
    cancelled_by_person: PersonView | None = None
    overtaken_by: str | None = None
    """A newer run that has started a protected job in the same group or environment. Null in lists."""
    maps: tuple[MapView, ...] = ()
    is_command: bool = False
    """Whether `coterie exec` has started it."""
    kind: RunKind = "workflow"
    schema: Literal["coterie.run/1"] = "coterie.run/1"

    def __post_init__(self) -> None:
        object.__setattr__(self, "conclusion", get_conclusion(self.status, (job.status for job in self.jobs)))


@dataclass(frozen=True, slots=True)
class CopiesView:
    """The progress of copying a run's plan and source tree to another member.

    `is_needed` is true while the run depends on this machine's copy. `online` counts the members that could take one.
    """

    is_needed: bool
    online: int
    size_bytes: int
    sent_bytes: int
    schema: Literal["coterie.copies/1"] = "coterie.copies/1"


@dataclass(frozen=True, slots=True)
class RunsView:
    """Runs, newest first."""

    runs: tuple[RunView, ...]
    schema: Literal["coterie.runs/1"] = "coterie.runs/1"


@dataclass(frozen=True, slots=True)
class StepView:
    """A finished step. `conclusion` is its outcome after `continue-on-error` has been applied.

    `summary` is Markdown. It is null if the step has a summary that was not requested. `cpu_s` is the CPU time of its
    processes, and `peak_memory` is in bytes. Both are null if they were not measured. `cause` is the line of output
    that best explains a failure. `line_ranges` are the log lines of a step that did not succeed and ran concurrently
    with another.
    """

    __module__ = "coterie.views"  # Determines the schema's name in /v1/openapi.json, and must never change.

    number: int
    name: str
    outcome: Status
    conclusion: Status
    started_at: str
    ended_at: str
    reason: str
    annotations: tuple[Annotation, ...]
    summary: str | None
    cpu_s: float | None = None
    peak_memory: int | None = None
    cause: str = ""
    line_ranges: tuple[LineRange, ...] = ()


@dataclass(frozen=True, slots=True)
class JobTestsView:
    """The numbers of tests in a job's reports, and the first `failures`. `problem` says why some may be missing."""

    passed: int
    failed: int
    skipped: int
    failures: tuple[FailedTest, ...]
    problem: str
    suite: str = ""
    """An ID that the shards of one test suite share, or an empty string if the job is not a shard."""


@dataclass(frozen=True, slots=True)
class JobStepsView:
    """The steps of a finished job. If they are currently unavailable, `missing` gives the reason."""

    id: str
    steps: tuple[StepView, ...]
    missing: str
    tests: JobTestsView | None = None
    """Null if the job wrote no JUnit report."""


@dataclass(frozen=True, slots=True)
class RunStepsView:
    """The step results of a run's finished jobs."""

    jobs: tuple[JobStepsView, ...]
    schema: Literal["coterie.run-steps/1"] = "coterie.run-steps/1"


@dataclass(frozen=True, slots=True)
class ArtifactView:
    """An artifact, stored as a zip file. `id` is the `artifact-id` that actions use, and `blob` is the file's CID."""

    name: str
    id: int
    size_bytes: int
    blob: str


@dataclass(frozen=True, slots=True)
class ArtifactsView:
    """The artifacts of a run's jobs."""

    artifacts: tuple[ArtifactView, ...]
    schema: Literal["coterie.artifacts/1"] = "coterie.artifacts/1"
