"""Responses about the history of one repository. Fields map directly to JSON keys. Times are RFC 3339 in UTC."""

from dataclasses import dataclass
from typing import Literal

from coterie.cluster.overview.views import CommitView
from coterie_protocols.names import Status

Outcome = Literal["passed", "failed"]


@dataclass(frozen=True, slots=True)
class PastOutcomeView:
    """The outcome of a test in one run."""

    run: str
    commit: str
    outcome: Outcome
    ended_at: str


@dataclass(frozen=True, slots=True)
class HistoryView:
    """A test of a job, its `outcome` in the requested run, and its recent `history`, newest first.

    It `is_flaky` if it has both passed and failed for one source tree.
    """

    job: str
    suite: str
    name: str
    outcome: Outcome
    is_flaky: bool
    history: tuple[PastOutcomeView, ...]


@dataclass(frozen=True, slots=True)
class HistoriesView:
    """The tests that failed in a run, followed by those that passed in it but failed for the same tree.

    Unless it `is_complete`, some results are on no reachable member.
    """

    run: str
    tests: tuple[HistoryView, ...]
    is_complete: bool
    schema: Literal["coterie.test-histories/1"] = "coterie.test-histories/1"


@dataclass(frozen=True, slots=True)
class DeploymentView:
    """A job that ran in an environment. A rerun of `job`, or of all jobs if it is empty, deploys it again.

    `url` is empty if the job set none, or if no reachable member has its step records. `approval` has the approver's
    name and comment. `is_trial` means that the source tree had uncommitted changes. If it `is_interrupted`, its
    machine stopped without a result, so the environment may be partly changed.
    """

    run: str
    job: str
    status: Status
    ended_at: str
    ref: str
    commit: CommitView
    url: str
    requested_by: str
    approval: str
    is_trial: bool
    is_interrupted: bool = False
    job_name: str = ""
    """The name to show for `job`, or empty if that stands for several jobs."""
    machine: str = ""
    """The name of the machine on which it ran."""


@dataclass(frozen=True, slots=True)
class EnvironmentHistoryView:
    """An environment's last successful deployment, and its latest deployments of any status, newest first."""

    environment: str
    current: DeploymentView | None
    history: tuple[DeploymentView, ...]
    interrupted: DeploymentView | None = None
    """The last interrupted deployment since `current`. The environment may be between the two."""


@dataclass(frozen=True, slots=True)
class WaitingDeploymentView:
    """A job with an environment that waits for something other than its `needs`, such as an approval or a quorum."""

    run: str
    job: str
    job_name: str
    environments: tuple[str, ...]
    reason: str
    ref: str
    commit: CommitView


@dataclass(frozen=True, slots=True)
class DeploymentsView:
    """The environments to which a repository's jobs have deployed, the most recently used first."""

    repository: str
    environments: tuple[EnvironmentHistoryView, ...]
    waiting: tuple[WaitingDeploymentView, ...] = ()
    """The deployments that cannot start yet, newest first."""
    schema: Literal["coterie.deployments/1"] = "coterie.deployments/1"


@dataclass(frozen=True, slots=True)
class PendingDeploymentView:
    """What an approval would change in an environment. `current` is null before the first deployment.

    `commits` are newest first. They would be added or, if it `is_rollback`, removed. Unless the list `is_complete`,
    there may be others, which `compare_url` shows.
    """

    environment: str
    current: DeploymentView | None
    commits: tuple[CommitView, ...] = ()
    is_complete: bool = False
    is_rollback: bool = False
    compare_url: str = ""
    overtaken_by: str | None = None
    """The newer run because of which the job will be cancelled even if it is approved."""
    interrupted: DeploymentView | None = None
    """The last interrupted deployment since `current`."""


@dataclass(frozen=True, slots=True)
class PendingDeploymentsView:
    """The environments for which a run's jobs are waiting for approval."""

    run: str
    environments: tuple[PendingDeploymentView, ...]
    schema: Literal["coterie.pending-deployments/1"] = "coterie.pending-deployments/1"


@dataclass(frozen=True, slots=True)
class SampleView:
    """The queue time and run time of a workflow or job in one run."""

    run: str
    queue_s: float
    run_s: float


@dataclass(frozen=True, slots=True)
class TrendView:
    """The `samples` of a workflow or job, oldest first, with the medians of their newer and their earlier half.

    The earlier medians are null if there is only one sample.
    """

    name: str
    queue_s: float
    run_s: float
    earlier_queue_s: float | None
    earlier_run_s: float | None
    samples: tuple[SampleView, ...]


@dataclass(frozen=True, slots=True)
class WorkflowTimingsView:
    """The trends of a workflow as a whole, and of its jobs, slowest first."""

    total: TrendView
    jobs: tuple[TrendView, ...]


@dataclass(frozen=True, slots=True)
class TimingsView:
    """The trends of a repository's workflows, slowest first."""

    repository: str
    workflows: tuple[WorkflowTimingsView, ...]
    schema: Literal["coterie.timings/1"] = "coterie.timings/1"
