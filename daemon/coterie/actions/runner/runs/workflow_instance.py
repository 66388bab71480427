"""The state of a run in progress: its workflows (top-level and called) and their jobs."""

from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Literal

from coterie.actions.runner.jobs.contexts import JobConfig
from coterie.actions.runner.jobs.job_outcome import JobOutcome
from coterie.actions.runner.output.masks import Masker
from coterie_protocols.names import CALL_SEPARATOR, Status
from coterie_protocols.results import NO_MACHINE, WITHHELD, NeedResult, merge_matrix_results
from coterie_protocols.scheduling.concurrency.group_rules import explain_own_deadlock
from coterie_protocols.workflow.authority.job_access import (
    CacheAccess,
    declares_environment,
    read_cache_access,
)
from coterie_protocols.workflow.authority.job_authority import get_planned_authority
from coterie_protocols.workflow.authority.token_permissions import DEFAULT_PERMISSIONS, Permissions, resolve_permissions
from coterie_protocols.workflow.model import Concurrency, PlannedJob, Submission
from coterie_protocols.workflow.secrets.jobs_with_secrets import list_jobs_with_secrets
from coterie_protocols.workflow.secrets.secret_usage import ScopedValues, resolve_for_environment

Order = tuple[int, ...]
"""A job's sort key within its run. Jobs start in file order, including the jobs of called workflows."""


@dataclass(frozen=True, slots=True)
class RunValues:
    """The secrets and configuration variables that were submitted with a run, by environment.

    `masked` has the secrets that a calling workflow did not pass on. Its inputs may still contain them. For
    `token_secrets`, see JobConfig.
    """

    secrets: ScopedValues = field(default_factory=dict[str, Mapping[str, str]], repr=False)
    variables: ScopedValues = field(default_factory=dict[str, Mapping[str, str]])
    masked: tuple[str, ...] = field(default=(), repr=False)
    token_secrets: Mapping[str, str] = field(default_factory=dict[str, str], repr=False)

    def get_defaults(self) -> tuple[dict[str, str], dict[str, str], Masker]:
        """Return the secrets and variables that every job sees, and a masker for the secrets of all environments."""
        all_secrets = (value for environment_secrets in self.secrets.values() for value in environment_secrets.values())
        return (
            resolve_for_environment(self.secrets, ""),
            resolve_for_environment(self.variables, ""),
            Masker((*all_secrets, *self.masked)),
        )

    def replace_secrets(self, secrets: Mapping[str, str], token_secrets: Mapping[str, str]) -> "RunValues":
        """Return the values of a called workflow that receives only `secrets`, and those of environments."""
        masked = (*self.masked, *self.secrets.get("", {}).values())
        return replace(self, secrets={**self.secrets, "": secrets}, masked=masked, token_secrets=token_secrets)

    def apply_environment(self, config: JobConfig, job: PlannedJob) -> JobConfig:
        """Return `config` with the secrets and variables of the job's `environment` applied."""
        name = job.environment
        if not name:
            return config
        overrides = self.secrets.get(name.lower(), {})
        return replace(
            config,
            secrets=resolve_for_environment(self.secrets, name),
            variables=resolve_for_environment(self.variables, name),
            token_secrets={key: text for key, text in self.token_secrets.items() if key not in overrides},
        )


@dataclass(slots=True)
class WorkflowInstance:
    """One workflow of a run, with the results of its jobs so far.

    `values` holds the secrets and variables that its jobs may read. `results` holds the finished jobs by key.
    `fully_succeeded` contains the jobs that succeeded along with all of their dependencies.

    A called workflow has the calling workflow and job as its `parent`, and the `prefix` of its job IDs. It has a
    `caller` only if the same state machine runs the calling job.
    """

    submission: Submission
    values: RunValues
    parent: "tuple[WorkflowInstance, PlannedJob] | None" = None
    prefix: str = ""
    caller: "MatrixJob | None" = None
    planned: dict[str, list[PlannedJob]] = field(default_factory=dict[str, list[PlannedJob]])
    positions: dict[str, int] = field(default_factory=dict[str, int])
    blockers: dict[str, int] = field(default_factory=dict[str, int])
    dependents: dict[str, list[str]] = field(default_factory=dict[str, list[str]])
    results: dict[str, NeedResult] = field(default_factory=dict[str, NeedResult])
    fully_succeeded: set[str] = field(default_factory=set[str])
    jobs: list["MatrixJob"] = field(default_factory=list["MatrixJob"])
    cancelled: str | None = None

    def __post_init__(self) -> None:
        for job in self.submission.plan.jobs:
            self.planned.setdefault(job.job, []).append(job)
        for key, jobs in self.planned.items():
            self.positions[key] = len(self.positions)
            self.blockers[key] = len(jobs[0].needs_jobs)
            for need in jobs[0].needs_jobs:
                self.dependents.setdefault(need, []).append(key)

    @property
    def name_prefix(self) -> str:
        """The prefix of this workflow's job names."""
        return "" if self.caller is None else self.caller.name + CALL_SEPARATOR

    def restrict_to_job(self, key: str) -> None:
        """Run only the job `key`. `results` must have the results of all other jobs."""
        del self.results[key]
        self.blockers = {key: 0}
        self.dependents.clear()

    def record_result(self, key: str, result: NeedResult) -> None:
        self.results[key] = result
        if (
            result.result == "success"
            and not result.omission
            and self.fully_succeeded.issuperset(self.planned[key][0].needs_jobs)
        ):
            self.fully_succeeded.add(key)

    def get_ancestor_results(self, job: PlannedJob) -> dict[str, NeedResult]:
        """Return the result of every job that `job` depends on, directly or indirectly."""
        results: dict[str, NeedResult] = {}
        pending = list(job.needs_jobs)
        while pending:
            key = pending.pop()
            if key not in results:
                results[key] = self.results[key]
                pending.extend(self.planned[key][0].needs_jobs)
        return results

    def get_condition_results(self, job: PlannedJob) -> dict[str, NeedResult]:
        """Return the ancestors' results for an `if`: a job without a machine succeeded, and a withheld one did not."""
        substitutes: dict[tuple[str, Status], Status] = {
            (NO_MACHINE, "skipped"): "success",
            (WITHHELD, "success"): "skipped",
        }
        return {
            key: replace(result, result=substitutes.get((result.omission, result.result), result.result))
            for key, result in self.get_ancestor_results(job).items()
        }

    def get_step_result(self, key: str) -> NeedResult:
        """Return the result of a job for later steps.

        A job that was left out counts as a success, so that a job that only checks the results of all others passes.
        """
        result = self.results[key]
        if result.result != "skipped":
            return result
        ancestors = self.get_ancestor_results(self.planned[key][0]).values()
        is_left_out = result.omission or any(ancestor.omission == WITHHELD for ancestor in ancestors)
        return replace(result, result="success") if is_left_out else result

    def is_incomplete(self, job: PlannedJob) -> bool:
        """Return whether the job, or one of its callers, depends on a job that was wholly or partly left out."""
        if not self.submission.options.skips_other_platforms:
            return False
        return any(result.omission for result in self.get_ancestor_results(job).values()) or (
            self.parent is not None and self.parent[0].is_incomplete(self.parent[1])
        )

    def may_publish(self, job: PlannedJob) -> bool:
        """Return whether the job has an environment, a secret or a write permission. A call leaves all to its jobs."""
        if job.call is not None:
            return False
        has_environment = (
            declares_environment(self.submission, job.job)
            if job.deferred
            else any(combination.environment for combination in (job, *self.planned[job.job]))
        )
        has_secret = job.job in list_jobs_with_secrets(self.submission)
        return has_environment or has_secret or "write" in self.get_permissions(job).values()

    def get_permissions(self, job: PlannedJob, default: Permissions = DEFAULT_PERMISSIONS) -> Permissions:
        """Return the job's permissions. `default` is its repository's.

        A job that could publish an incomplete release gets no write access by default.
        """
        if self.is_incomplete(job):
            default = DEFAULT_PERMISSIONS
        inherited = None if self.parent is None else self.parent[0].get_permissions(self.parent[1], default)
        return resolve_permissions(self.submission, job.job, inherited, default)

    def get_cache_access(self, job: PlannedJob) -> CacheAccess:
        """Return the job's access to caches. A called workflow can only reduce that of its caller."""
        if self.parent is None:
            authority = get_planned_authority(self.submission)
            return authority.limit_cache_access(read_cache_access(self.submission, job.job, authority.cache_access))
        inherited = self.parent[0].get_cache_access(self.parent[1])
        return inherited & read_cache_access(self.submission, job.job, inherited)

    def list_held_groups(self) -> list[str]:
        """Return the lowercase names of the concurrency groups that this workflow and its callers hold."""
        outer, call = ([], None) if self.parent is None else (self.parent[0].list_held_groups(), self.parent[1])
        own = (self.submission.plan.concurrency, None if call is None else call.concurrency)
        return [*outer, *(concurrency.group.lower() for concurrency in own if concurrency is not None)]

    def find_own_deadlock(self, group: str) -> JobOutcome | None:
        """Return the outcome of a job of this workflow that needs `group`, if the workflow or a caller holds it."""
        reason = explain_own_deadlock(group, self.list_held_groups())
        return JobOutcome("cancelled", reason) if reason else None


@dataclass(slots=True, eq=False)
class MatrixJobs:
    """The jobs that one job definition expands to. They finish as a unit and share `max_parallel` and `fail_fast`.

    A job without a matrix forms a group of one. `active` has the jobs that count against `max_parallel`, and `backlog`
    those that it has held back so far.
    """

    workflow: WorkflowInstance
    key: str
    unfinished: int
    max_parallel: int
    fail_fast: bool
    active: set["MatrixJob"] = field(default_factory=set["MatrixJob"])
    backlog: deque["MatrixJob"] = field(default_factory=deque["MatrixJob"])
    jobs: list["MatrixJob"] = field(default_factory=list["MatrixJob"])

    def combine_results(self) -> NeedResult:
        """Return the combined result. `jobs` is in order of completion."""
        outcomes = [job.outcome for job in self.jobs]
        results: set[Status] = {job.effective_status for job in self.jobs}
        return merge_matrix_results(
            results, [outcome.outputs for outcome in outcomes], (outcome.reason for outcome in outcomes)
        )


@dataclass(slots=True, eq=False)
class MatrixJob:
    """One job of the run: a plain job or one matrix combination. `id` is unique within the run."""

    id: str
    name: str
    order: Order
    planned: PlannedJob
    matrix: MatrixJobs
    state: Literal["pending", "queued", "running", "calling", "ended"] = "pending"
    outcome: JobOutcome = field(default_factory=lambda: JobOutcome("cancelled"))
    called: WorkflowInstance | None = None

    @property
    def key(self) -> str:
        """The key of the job's definition within the run, which all of its combinations share."""
        return self.workflow.prefix + self.matrix.key

    @property
    def position(self) -> Order:
        """The job's place in the plan. Unlike `order`, it does not depend on when other jobs finished."""
        caller = self.workflow.caller
        return (*(() if caller is None else caller.position), self.workflow.positions[self.matrix.key], self.order[-1])

    @property
    def effective_status(self) -> Status:
        """The status as other jobs see it: `continue-on-error` turns a failure into a success."""
        return "success" if self.outcome.tolerated else self.outcome.status

    @property
    def workflow(self) -> WorkflowInstance:
        """The workflow that the job belongs to."""
        return self.matrix.workflow

    def list_needs(self) -> list[str]:
        """Return the keys, within the run, of the jobs that this job or one of its callers needs."""
        chain = (*reversed(self.list_callers()), self)
        return [job.workflow.prefix + need for job in chain for need in job.planned.needs_jobs]

    def list_called_keys(self) -> list[str]:
        """Return the keys, within the run, of the jobs that this job has called, directly or indirectly."""
        jobs = () if self.called is None else sorted(self.called.jobs, key=lambda job: job.position)
        return list(dict.fromkeys(key for job in jobs for key in (*job.list_called_keys(), job.key)))

    def list_concurrency_groups(self) -> list[Concurrency]:
        """Return the concurrency groups of the job and of the workflow that it calls."""
        called = None if self.called is None else self.called.submission.plan.concurrency
        return [concurrency for concurrency in (self.planned.concurrency, called) if concurrency is not None]

    def list_callers(self) -> list["MatrixJob"]:
        """Return the chain of jobs that called this job's workflow, nearest first."""
        chain: list[MatrixJob] = []
        caller = self.workflow.caller
        while caller is not None:
            chain.append(caller)
            caller = caller.workflow.caller
        return chain
