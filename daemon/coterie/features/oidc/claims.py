"""Decides whether an attempt may have a token, and derives the token's claims.

A member with the `work` role can claim any task, and can write any tasks in the expansion of a matrix or a call. The
task therefore only says which job is meant. That job, its permissions, its condition and its environment come from the
poller's plan, evaluated by the code that the job's machine runs.

Source of the claims' names: docs.github.com, "OpenID Connect reference".
"""

from dataclasses import dataclass
from typing import Final

from coterie.actions.runner.jobs.contexts import JobAttempt, build_github_context, build_job_context
from coterie.actions.runner.jobs.job_runner import JobRunner
from coterie.actions.runner.runner import complete_task
from coterie.actions.runner.runs.job_evaluator import JobEvaluator
from coterie.actions.runner.runs.job_task import JobTask
from coterie.actions.runner.runs.workflow_instance import RunValues, WorkflowInstance
from coterie.cluster.secrets.job_values import JobValueResolver
from coterie.node.ports.blobs import Blobs
from coterie_protocols.clock.ops import Submit
from coterie_protocols.dialects import DIALECTS
from coterie_protocols.effects import StartTask
from coterie_protocols.errors import NotAllowed
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.scheduling.claims.task_facts import get_top_level_job
from coterie_protocols.scheduling.repositories import Repository
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.tasks.task import ClaimRecord
from coterie_protocols.workflow.authority.environments import get_denial_reason
from coterie_protocols.workflow.authority.job_authority import (
    JobAuthority,
    get_declared_authority,
    get_planned_authority,
)
from coterie_protocols.workflow.model import PlannedJob, Submission
from coterie_protocols.workflow.planning.calls import find_remote_call
from coterie_protocols.workflow.planning.static_contexts import SERVER_URL
from coterie_protocols.workflow.planning.task_specs import format_environment
from coterie_protocols.workflow.secrets.secret_usage import ALL, find_secret_usage

CLEANUP_S_MAX: Final = 300
"""How long after a cancellation a job still gets tokens, for the steps that clean up."""
_EVENTS_WITHOUT_ACCOUNT: Final = ("workflow_dispatch", "schedule", "workflow_run")
"""Their actor can be the name of a member or of a commit's author, both of which are self-chosen."""
_GITHUB_CLAIMS: Final = (
    *("actor", "actor_id", "base_ref", "event_name", "head_ref", "ref", "ref_type"),
    *("run_attempt", "run_id", "run_number", "sha", "workflow", "workflow_sha"),
)
CLAIM_NAMES: Final = (
    *("iss", "sub", "aud", "iat", "nbf", "exp", "jti", "environment", "job_workflow_ref", "job_workflow_sha"),
    *("repository", "repository_id", "repository_owner", "repository_owner_id", "repository_visibility"),
    *("runner_environment", "workflow_ref", *_GITHUB_CLAIMS),
)


def can_have_tokens(repository: Repository) -> bool:
    """Return whether a repository's commits come from its host. Those of a watched clone are one person's."""
    return repository.mode in ("added", "discovered")


def format_subject(repository: Repository, *context: str) -> str:
    """Return a `sub` claim. The ID tells apart repositories of one name on different hosts, or at different times."""
    parts = ("repo", f"{repository.full_name}@{repository.id}", *context)
    return ":".join(part.replace("%", "%25").replace(":", "%3A") for part in parts)


def require_eligible_run(replica: ReplicaQueries, run: Run) -> Repository:
    """Return the repository for which a run's jobs can have tokens. Raise NotAllowed if there is none."""
    assert run.submission is not None, "lookups return only submitted runs"
    repositories, op = replica.coterie.repositories, run.submission.op
    provenance = repositories.get_provenance(run)
    _require_authority(get_declared_authority(op, provenance))
    repository = repositories.get(provenance.repository_id) if provenance else None
    if repository is None or not can_have_tokens(repository):
        raise NotAllowed("the run's repository has not been added", "see: coterie repository add --help")
    if op.placement != "job" or (op.facts and op.facts.is_trial):
        raise NotAllowed("it is part of a trial run, or of a run with --placement run")
    return repository


def _require_authority(authority: JobAuthority) -> None:
    # A token without a branch in its subject would not be harmless, because verifiers also match on other claims.
    if not authority.gets_identity_tokens:
        raise NotAllowed(f"only trusted commits that a poller fetched get one (this run: {authority.describe()})")


@dataclass(frozen=True, slots=True)
class ClaimResolver:
    """Evaluates the attempts of any member. `jobs` only builds the contexts of expressions."""

    replica: ReplicaQueries
    blobs: Blobs
    jobs: JobRunner
    values: JobValueResolver

    def resolve(self, run: Run, claim: ClaimRecord, planned: Submission, now_ms: int) -> dict[str, str]:
        """Return the claims that describe an attempt, with the default audience. Raise UserError on a denial."""
        assert run.submission is not None, "lookups return only submitted runs"
        repository = require_eligible_run(self.replica, run)
        task = complete_task(self.replica.runs.describe_attempt(run, claim), planned, self.blobs)
        self._require_running(run, task, now_ms)
        submission, _ = self.values.resolve(task, planned, {})
        _require_authority(get_planned_authority(submission))
        attempt = JobAttempt.from_task(task, self.replica.members.get_name(task.submitter))
        evaluator = JobEvaluator(attempt, self.jobs)
        job_task = JobTask(task, WorkflowInstance(submission, RunValues(variables=submission.variables)), evaluator)
        workflow, job = job_task.workflow, job_task.find_own()
        if job is None or job.call is not None:
            raise NotAllowed(f"the task {task.task} is not a single job of the plan")
        if workflow.get_permissions(job).get("id-token") != "write":
            raise NotAllowed("it lacks the permission `id-token: write`, or one of its callers does")
        cancellation = self.replica.runs.get_cancellation(run)
        _require_conditions(evaluator, workflow, job, task.cancellation or (cancellation and cancellation[1].reason))
        environment = (job.environment or "").lower()  # its rules ignore the case too
        if environment and find_secret_usage(submission.files.values()).environments.isdisjoint((environment, ALL)):
            # Only the rules of the environments in the files have been applied.
            raise NotAllowed(f"the run's workflow files do not name the environment {environment}")
        if denial := get_denial_reason(workflow.submission, job, task.approved):
            raise NotAllowed(denial)
        is_protected = self.replica.finality.is_protected(run, task.task)
        needs_grant = is_protected or (run.sequence is not None and _is_marked(run.submission.op, task, job))
        if needs_grant and not self.replica.runs.is_granted(run, claim):
            raise NotAllowed("the voters have not granted this protected job to its machine")

        config = self.jobs.build_config(attempt, workflow.submission)
        github, context = build_github_context(config, job.job), build_job_context(config, "")
        has_account = repository.host_type in DIALECTS and not submission.git.has_unknown_actor
        if not has_account or submission.event in _EVENTS_WITHOUT_ACCOUNT:
            github |= {"actor": "", "actor_id": ""}
        if environment:
            subject = format_subject(repository, "environment", environment)
        elif submission.event.startswith("pull_request"):  # `pull_request_target` has the default branch as its ref
            subject = format_subject(repository, "pull_request")
        else:
            subject = format_subject(repository, "ref", submission.git.ref)
        owner, server = repository.full_name.partition("/")[0], repository.server_url or SERVER_URL
        return {
            **{name: str(github[name]) for name in _GITHUB_CLAIMS},
            **({"environment": environment} if environment else {}),
            "sub": subject,
            "aud": f"{server}/{owner}",
            "workflow_ref": _identify_workflow(submission, repository),
            "job_workflow_ref": _identify_workflow(workflow.submission, repository),
            "job_workflow_sha": str(context["workflow_sha"]),
            "repository": repository.full_name,
            "repository_id": repository.id,
            "repository_owner": owner,
            "repository_owner_id": repository.owner_id,
            "repository_visibility": repository.visibility or "private",
            "runner_environment": "self-hosted",
        }

    def _require_running(self, run: Run, task: StartTask, now_ms: int) -> None:
        """Reject a task that was claimed too early, or that has a status and is no longer cleaning up."""
        runs = self.replica.runs
        if any(runs.get_task(run, need).status is None for need in run.get_ancestor_tasks(task.task)):
            raise NotAllowed("the jobs that it needs have not finished")
        view = runs.get_task(run, task.task)
        if view.status is None:
            return
        cancels = (runs.get_cancellation(run, scope) for scope in ("", task.task, *view.spec.callers))
        cancelled_ms = min((cancel[0].time_ms for cancel in cancels if cancel), default=0)
        # The holder can cancel its own job for a concurrency group, and give that event any time.
        if view.status != "cancelled" or run.invalidation or abs(now_ms - cancelled_ms) > 1000 * CLEANUP_S_MAX:
            raise NotAllowed(f"it has already ended as {view.status}")


def _identify_workflow(submission: Submission, repository: Repository) -> str:
    """Return a workflow as `[SERVER/]OWNER/NAME/PATH@FULL_REF`, or an empty string if the plan has not resolved it.

    A workflow from `action_overrides` is never resolved. Reruns keep what the first attempt resolved.
    """
    git, called = submission.git, find_remote_call(submission)
    if called is None:
        return f"{repository.full_name}/{submission.plan.file.removeprefix('./')}@{git.ref}"
    target, name = git.get_call_target(called.version), called.repository
    if target.server.lower() not in ("", (repository.server_url or SERVER_URL).lower()):
        name = f"{target.server}/{name}"  # the same name can have another owner there
    elif name.lower() == git.repository.lower():
        name = repository.full_name
    return f"{name}/{called.path}@{target.ref}" if target.ref else ""


def _require_conditions(
    evaluator: JobEvaluator, workflow: WorkflowInstance, job: PlannedJob, cancellation: str | None
) -> None:
    """Reject a job that it or a caller should have skipped. A cancellation may have come before or after its start."""
    for reason in (None, cancellation):
        workflow.cancelled = reason
        if evaluator.decide(workflow, job) is None:
            break
    else:
        raise NotAllowed(f"the `needs` or the `if` of {job.job} do not let it run")
    if workflow.parent is not None:
        _require_conditions(evaluator, *workflow.parent, cancellation)


def _is_marked(op: Submit, task: StartTask, job: PlannedJob) -> bool:
    """Return whether the submitter protected a job's environment. An expansion can omit that mark from its tasks."""
    environment, root = format_environment(job.environment), task.callers[0].id if task.callers else task.task
    specs = [spec for spec in op.tasks if spec.id == root] or [
        spec for spec in op.tasks if spec.job == get_top_level_job(task.job)
    ]
    return bool(environment) and any(
        spec.protected and spec.environment in ("", environment) and environment not in spec.unprotected
        for spec in specs
    )
