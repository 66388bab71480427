"""Overview responses. Fields map directly to JSON keys. Times are RFC 3339 in UTC, with milliseconds."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Literal

from coterie.cluster.members.views import MemberView
from coterie.cluster.views import JobStatus, ObstacleView, PauseView
from coterie_protocols.run_kinds import RunKind
from coterie_protocols.scheduling.runs.run import RunStatus


@dataclass(frozen=True, slots=True)
class FailureView:
    """The first failure of a run. `line` is a line of the source file `file`; `log_line` is a line of the job's log.

    Fields that are unknown or unavailable on this machine are empty or null.
    """

    job: str
    step: str
    message: str
    file: str
    line: int | None
    log_line: int | None
    job_name: str = ""


@dataclass(frozen=True, slots=True)
class CommitView:
    """A commit. `url` is its page on the forge, or empty."""

    sha: str
    title: str
    author: str
    url: str


@dataclass(frozen=True, slots=True)
class BreakageView:
    """The start of a series of failures of a workflow on a branch.

    `commits` are those after the last successful run, up to that of the first failed run, newest first. If there are
    none and the list `is_complete`, the same commit both succeeded and failed. `compare_url` shows the whole range.
    """

    last_success: str
    first_failure: str
    commits: tuple[CommitView, ...]
    is_complete: bool
    compare_url: str
    next_success: str | None = None
    """The run that ended the series of failures, if one has."""


@dataclass(frozen=True, slots=True)
class RunRow:
    """A one-line summary of a run. `jobs` counts its jobs by status, and `why` is the reason it is waiting.

    `submitter` is a machine name. `commit` and `title` are empty if this machine does not know them.
    """

    run: str
    workflow: str
    status: RunStatus
    event: str
    branch: str
    tag: str
    commit: str
    title: str
    submitter: str
    submitted_at: str
    ended_at: str | None
    jobs: Mapping[str, int]
    failure: FailureView | None
    why: str | None
    is_trial: bool = False
    is_debug: bool = False
    is_shadow: bool = False
    is_provisional: bool = False
    repository: str = ""
    file: str = ""
    actor: str = ""
    """The person who pushed, or who otherwise started the run."""
    head: str = ""
    """The commit that was pushed. For a pull request, `commit` is its merge commit."""
    head_branch: str = ""
    pull_request: int = 0
    run_attempt: int = 1
    is_automatic: bool = False
    """Whether a push, a schedule or another event started the run."""
    awaits_approval: bool = False
    may_cancel: bool = False
    """Whether the run is in progress, and this machine may cancel it."""
    commit_url: str = ""
    pull_request_url: str = ""
    requested_by: str = ""
    """The person whose push or other event started the run, or who submitted, dispatched or reran it."""
    person: str = ""
    """The login of the person on whose behalf a member dispatched or reran it."""
    inputs: Mapping[str, str] | None = None
    """The inputs, including defaults. Null in lists, and while no reachable member has the run's plan."""
    breakage: BreakageView | None = None
    """Set for a failed run on a branch that has an earlier success. Run lists omit it."""
    obsolete_reason: str = ""
    """The reason of a job that a newer run overtook or superseded, or whose pull request was closed."""
    cancelled_by: str = ""
    """The name of the member that cancelled the run, even if that came too late to have an effect."""
    cancelled_at: str | None = None
    shown_jobs: Mapping[str, int] | None = None
    """Like `jobs`, without the callers of reusable workflows whose jobs are counted."""
    run_number: int = 0
    """`github.run_number`, or 0 while no reachable member has the run's plan."""
    is_rollback: bool = False
    """Whether this is a rerun that deploys to an environment to which a newer run has deployed."""
    items: str = ""
    """For a command's list, how many items are done, and the size of their output."""
    is_command: bool = False
    """Whether `coterie exec` has started it."""
    kind: RunKind = "workflow"
    schema: Literal["coterie.run-row/1"] = "coterie.run-row/1"


@dataclass(frozen=True, slots=True)
class RunRowsView:
    """One page of runs, newest first. Pass `next` as the `before` parameter to get the next page.

    `workflows`, `branches` and `tags` are the filter values that occur in the newest runs. For `again_s`, see NowView.
    """

    rows: tuple[RunRow, ...]
    next: str | None
    workflows: tuple[str, ...]
    branches: tuple[str, ...]
    tags: tuple[str, ...]
    again_s: float | None = None
    repositories: tuple[str, ...] = ()
    schema: Literal["coterie.run-rows/1"] = "coterie.run-rows/1"


@dataclass(frozen=True, slots=True)
class PullRequestRow:
    """An open pull request, and the one of its latest runs that most needs attention."""

    number: int
    run: RunRow | None


@dataclass(frozen=True, slots=True)
class DurationView:
    """The time from the submission of a run to its end, without waits for approval."""

    run: str
    status: RunStatus
    seconds: float


@dataclass(frozen=True, slots=True)
class RepositorySummary:
    """The state of a repository. Unless it `is_recorded`, its runs were submitted by hand.

    `latest` has the newest run of each existing workflow on the default branch, and `status` combines them.
    `durations` belong to the latest runs of `trend_workflow`, oldest first. `pull_requests` is truncated.
    """

    repository: str
    is_recorded: bool
    problems: tuple[str, ...]
    default_branch: str
    status: RunStatus | None
    latest: tuple[RunRow, ...]
    pull_requests: tuple[PullRequestRow, ...]
    open_pull_requests: int
    recent: tuple[RunRow, ...]
    trend_workflow: str
    durations: tuple[DurationView, ...]
    reuse_saved_s: float = 0.0
    """The job time that the reuse of results has saved in the last week."""
    reuse_missed_s: float = 0.0
    """The job time that it would have saved in that week while it was off."""


@dataclass(frozen=True, slots=True)
class RepositorySummariesView:
    """The most recently active of `total` repositories. For `again_s`, see NowView."""

    repositories: tuple[RepositorySummary, ...]
    total: int
    again_s: float | None = None
    schema: Literal["coterie.repository-summaries/1"] = "coterie.repository-summaries/1"


@dataclass(frozen=True, slots=True)
class JobRow:
    """A running or waiting job. `machine` is the name of the `peer` that runs it, and `why` is the reason it waits.

    `asks` is true if the job is waiting for an approval that this machine can give.
    """

    run: str
    workflow: str
    job: str
    status: JobStatus
    peer: str | None
    machine: str
    started_at: str | None
    submitted_at: str
    step: str | None
    why: str
    asks: bool
    repository: str = ""
    commit: str = ""
    environments: tuple[str, ...] = ()
    pauses: tuple[PauseView, ...] = ()
    name: str = ""
    requested_by: str = ""
    inputs: Mapping[str, str] | None = None
    """As in RunRow, but only if the job `asks`."""
    is_internal: bool = False
    """Whether it is a part of a command or of a list, which its user has not written."""


@dataclass(frozen=True, slots=True)
class NowView:
    """The current activity of the coterie.

    The lists are truncated. `totals` has their full lengths, and the number of idle machines that are `free`,
    `draining`, `paused` or offline (`away`).

    `failed` lists the most recent failed runs, except those whose workflow has since succeeded on the same branch. If
    `again_s` is set, more failure details may be available after that many seconds, without a change event.
    """

    machines: tuple[MemberView, ...]
    running: tuple[JobRow, ...]
    failed: tuple[RunRow, ...]
    waiting: tuple[JobRow, ...]
    totals: Mapping[str, int]
    again_s: float | None = None
    schema: Literal["coterie.now/1"] = "coterie.now/1"


@dataclass(frozen=True, slots=True)
class WaitingView:
    """A waiting job, with the reason (`why`) and what prevents each machine from running it."""

    job: str
    status: JobStatus
    why: str
    machines: tuple[ObstacleView, ...]


@dataclass(frozen=True, slots=True)
class ExplainView:
    """The reasons why the jobs of a run are waiting, for up to 100 jobs."""

    run: str
    jobs: tuple[WaitingView, ...]
    schema: Literal["coterie.explain/1"] = "coterie.explain/1"


@dataclass(frozen=True, slots=True)
class LogLinesView:
    """A range of timestamped log lines, starting at line number `first`. Line numbers never change.

    `complete` is true if the log will not grow beyond `total` lines. Each of the `groups` has a `name` and a line range
    (`from`, `to`); the group of a step also has the step's number (`step`) and `status`. If all jobs of a run share one
    log, this job's lines have `prefix` after the timestamp.
    """

    first: int
    total: int
    complete: bool
    lines: tuple[str, ...]
    groups: tuple[Mapping[str, str | int | None], ...]
    prefix: str = ""
    schema: Literal["coterie.log-lines/1"] = "coterie.log-lines/1"


@dataclass(frozen=True, slots=True)
class LogMatchesView:
    """The numbers of the matching lines. `more` is true if there are further matches after the last one."""

    matches: tuple[int, ...]
    more: bool
    schema: Literal["coterie.log-matches/1"] = "coterie.log-matches/1"
