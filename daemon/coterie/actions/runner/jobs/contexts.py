"""Builds the expression contexts and the environment variables of a job.

Source: docs.github.com, "Contexts reference" and "Variables reference"; actions/runner, GitHubContext.cs.
"""

import os
import platform
import sys
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Final, cast

from coterie.actions.runner.jobs.job_trace import JobTrace
from coterie.actions.runner.output.masks import Masker
from coterie.sandbox.workspace import Workspace
from coterie.system.machine import get_architecture
from coterie_protocols.dialects import DIALECTS
from coterie_protocols.names import Cid, PeerId, RunId, Status
from coterie_protocols.results import NeedResult
from coterie_protocols.scheduling.runs.run_numbers import to_numeric_id
from coterie_protocols.workflow.model import Json, PlannedJob, Submission
from coterie_protocols.workflow.planning.calls import find_remote_call, format_workflow_ref
from coterie_protocols.workflow.planning.splits import Shard
from coterie_protocols.workflow.planning.static_contexts import build_strategy_context, get_host_urls
from coterie_protocols.workflow.secrets.secret_validation import TOKEN_NAME, list_token_names

if TYPE_CHECKING:  # standalone runs do not need this import
    from coterie_protocols.effects import StartTask

DEBUG_SETTING: Final = "ACTIONS_STEP_DEBUG"
"""The secret or configuration variable that enables debug logging."""
PENDING_TOKEN: Final = os.urandom(16).hex()
"""Represents a job's token in `token_secrets`. It is random, so that no other text is mistaken for it."""
NEEDS_FILE: Final = "needs.json"
REMOTE_VARIABLE: Final = "COTERIE_REMOTE"
"""The URL or path of the repository, if the job has a gateway to it."""
NODE_HOOK_VARIABLE: Final = "COTERIE_NODE_HOOK"
"""The script to preload into JavaScript actions, if the job has a gateway."""
HOST_ONLY_VARIABLES: Final = frozenset({"COTERIE_JOB_TOKEN", "COTERIE_PYTHON", "TEMP", "TMP", "TMPDIR"})
"""Variables that are not passed to containers."""
# The keys of the `github` context that are exported as GITHUB_ variables, per job and per step.
_JOB_KEYS: Final = (
    *("actor", "actor_id", "api_url", "base_ref", "event_name", "event_path", "graphql_url", "head_ref", "job", "ref"),
    *("ref_name", "ref_protected", "ref_type", "repository", "repository_id", "repository_owner"),
    *("repository_owner_id", "retention_days", "run_attempt", "run_id", "run_number", "server_url", "sha"),
    *("triggering_actor", "workflow", "workflow_ref", "workflow_sha", "workspace"),
)
_STEP_KEYS: Final = (
    *("action", "action_path", "action_ref", "action_repository"),
    *("env", "output", "path", "state", "step_summary", "artifacts", "artifacts_list"),
)


@dataclass(frozen=True, slots=True)
class JobAttempt:
    """One attempt of a job, or of a whole run.

    `claim` identifies the attempt. `needs` maps job keys to results, and `ancestors` holds the status of every direct
    or indirect dependency. `run_attempt` starts at 1 and counts reruns. `approved` lists the environments that the job
    may use. `owners` lists the members that own the job, and is empty for a run without a daemon.
    """

    run: RunId
    task: str
    attempt: int
    claim: Cid
    needs: Mapping[str, NeedResult] = field(default_factory=dict[str, NeedResult])
    ancestors: Mapping[str, Status] = field(default_factory=dict[str, Status])
    run_attempt: int = 1
    approved: tuple[str, ...] = ()
    owners: tuple[PeerId, ...] = ()
    first_run: RunId | None = None
    """The run that this one repeats, if it keeps that run's `github.run_id`."""
    fencing_token: int | None = None
    """The position of the grant under which a protected job runs."""
    requesters: str = ""
    """The names of the people or members that asked for the run."""
    triggering_actor: str = ""
    """The person who asked for this rerun or dispatch, or else the member that asked for this rerun."""
    source: Cid | None = None
    """The blob of the source tree."""
    claimed_task: str = ""
    """The task that `claim` is for. If that is a whole run, `task` is the ID of one of its jobs."""

    @classmethod
    def from_task(cls, task: "StartTask", submitter: str = "", requesters: str = "") -> "JobAttempt":
        """`submitter` is the name of the member that submitted the run."""
        return cls(
            run=task.run,
            task=task.task,
            attempt=task.attempt,
            claim=task.claim,
            claimed_task=task.task,
            source=task.source,
            needs=task.needs,
            ancestors=task.ancestors,
            run_attempt=task.run_attempt,
            approved=task.approved,
            owners=task.owners or (task.submitter,),
            first_run=task.first_run,
            fencing_token=task.fencing_token,
            requesters=requesters,
            triggering_actor=task.person.login if task.person else submitter if task.run_attempt > 1 else "",
        )


@dataclass(frozen=True, slots=True)
class JobConfig:
    """The configuration that all steps of one attempt share.

    `secrets` and `variables` are those visible to the job, including those of its environment. `masker` is initialized
    with all secrets of the run. If the job has a gateway, `host_urls` replaces the URLs in the `github` context, and
    `token_secrets` replaces the secrets in which a calling workflow has passed the token.
    """

    task: JobAttempt
    submission: Submission
    workspace: Workspace
    peer_name: str
    base_env: Mapping[str, str]
    secrets: Mapping[str, str] = field(default_factory=dict[str, str], repr=False)
    variables: Mapping[str, str] = field(default_factory=dict[str, str])
    masker: Masker = field(default_factory=Masker)
    host_urls: Mapping[str, str] = field(default_factory=dict[str, str])
    trace: JobTrace = field(default_factory=JobTrace)
    token_secrets: Mapping[str, str] = field(default_factory=dict[str, str], repr=False)
    shard: Shard | None = None
    is_whole_task: bool = False
    """Whether a new attempt of the task would repeat no other job."""

    def with_token(self, token: str) -> "JobConfig":
        """Return the configuration with the job's token in all secrets that refer to it."""
        aliases = dict.fromkeys(list_token_names(self.submission.git.host_type), token)
        passed = {name: text.replace(PENDING_TOKEN, token) for name, text in self.token_secrets.items()}
        return replace(self, secrets={**aliases, **self.secrets, **passed, TOKEN_NAME: token})


def build_github_context(config: JobConfig, job: str) -> dict[str, Json]:
    """Return the `github` context without the step-specific keys."""
    submission, task = config.submission, config.task
    git = submission.git
    repository, ref = git.repository, git.ref
    urls = config.host_urls or get_host_urls(git)
    return {
        "actor": git.actor,
        "actor_id": git.actor_id,
        "api_url": urls["api_url"],
        "base_ref": git.base_ref,
        "event": cast(Json, submission.payload),
        "event_name": submission.event,
        "event_path": str(config.workspace.files / "event.json"),
        "graphql_url": urls["graphql_url"],
        "head_ref": git.head_ref,
        "job": job,
        "ref": ref,
        "ref_name": git.ref_name,
        "ref_protected": False,
        "ref_type": git.ref_type,
        "repository": repository,
        "repository_id": git.repository_id,
        "repository_owner": repository.partition("/")[0],
        "repository_owner_id": git.repository_owner_id,
        "repositoryUrl": f"git://{urls['server_url'].partition('://')[2]}/{repository}.git" if repository else "",
        "retention_days": "0",
        "run_attempt": str(task.run_attempt + task.attempt - 1),
        "run_id": str(to_numeric_id(task.first_run or task.run)),
        "run_number": git.run_number or "1",
        "secret_source": "Actions" if config.secrets else "None",
        "server_url": urls["server_url"],
        "sha": git.sha,
        "token": config.secrets.get(TOKEN_NAME, ""),
        "triggering_actor": task.triggering_actor or git.actor,
        "workflow": git.workflow or submission.plan.name,
        "workflow_ref": git.workflow_ref or format_workflow_ref(submission),
        "workflow_sha": git.sha,
        "workspace": str(config.workspace.job_source),
    }


def build_runner_context(config: JobConfig) -> dict[str, Json]:
    workspace = config.workspace
    return {
        "name": config.peer_name,
        "os": platform.system(),
        "arch": get_architecture().upper(),
        "environment": "self-hosted",
        "temp": str(workspace.to_job(workspace.temp)),
        "tool_cache": str(workspace.to_job(workspace.tools)),
        "workspace": str(workspace.job_source.parent),
        **({"debug": "1"} if any(map(_is_debug_enabled, (config.secrets, config.variables))) else {}),
    }


def _is_debug_enabled(values: Mapping[str, str]) -> bool:
    return values.get(DEBUG_SETTING, "").lower() == "true"


def build_job_context(config: JobConfig, status: str) -> dict[str, Json]:
    """Return the `job` context.

    It describes the workflow that defines the job. For a reusable workflow, `github` describes the caller instead.
    """
    ref, git = format_workflow_ref(config.submission), config.submission.git
    run_repository = git.repository
    repository = run_repository if ref.startswith(f"{run_repository}/") else "/".join(ref.split("/")[:2])
    called = find_remote_call(config.submission)
    return {
        "status": status,
        "workflow_ref": ref,
        "workflow_sha": git.get_call_target(called.version).commit if called else git.sha,
        "workflow_repository": repository,
        "workflow_file_path": ref.removeprefix(f"{repository}/").partition("@")[0],
    }


def build_needs_context(needs: Mapping[str, NeedResult]) -> dict[str, Json]:
    return {key: {"result": need.result, "outputs": cast(Json, dict(need.outputs))} for key, need in needs.items()}


def build_base_contexts(config: JobConfig, job: PlannedJob) -> dict[str, Json]:
    """Return the contexts that do not depend on a step."""
    return {
        "github": build_github_context(config, job.job),
        "inputs": cast(Json, dict(config.submission.inputs)),
        "matrix": cast(Json, dict(job.matrix)) if job.matrix else None,
        "needs": build_needs_context(config.task.needs),
        "runner": build_runner_context(config),
        "secrets": cast(Json, dict(config.secrets)),
        "strategy": build_strategy_context(job.strategy),
        "vars": cast(Json, dict(config.variables)),
    }


def build_condition_contexts(config: JobConfig, job: str) -> dict[str, Json]:
    """Return the contexts that a job's `if` can read. It is evaluated before the job has a runner."""
    return {
        "github": build_github_context(config, job),
        "inputs": cast(Json, dict(config.submission.inputs)),
        "needs": build_needs_context(config.task.needs),
        "vars": cast(Json, dict(config.variables)),
    }


def build_fixed_variables(config: JobConfig, job: str) -> dict[str, str]:
    """Return the variables that are the same for all steps and that `env` cannot override."""
    task, workspace, dialect = config.task, config.workspace, DIALECTS.get(config.submission.git.host_type)
    return {
        **_to_github_variables(build_github_context(config, job), _JOB_KEYS),
        **{f"RUNNER_{key.upper()}": _to_string(value) for key, value in build_runner_context(config).items()},
        "GITHUB_ACTIONS": "true",
        **(dialect.job_variables if dialect else {}),
        "RUNNER_TRACKING_ID": f"coterie_{task.claim}",
        "COTERIE_RUN": task.run,
        "COTERIE_TASK": task.task,
        "COTERIE_ATTEMPT": str(task.attempt),
        # Within this job, a higher attempt number supersedes this attempt.
        "COTERIE_TOKEN": f"{task.attempt}:{task.claim}",
        # Increases from each protected job to the next, across runs.
        **({} if task.fencing_token is None else {"COTERIE_FENCING_TOKEN": str(task.fencing_token)}),
        # The same for every attempt, so that a service can deduplicate requests.
        "COTERIE_IDEMPOTENCY_KEY": f"{task.run}/{task.task}",
        # The `needs` context as a file, which avoids quoting and the kernel's size limit for variables.
        "COTERIE_NEEDS_PATH": str(workspace.files / NEEDS_FILE),
        # The interpreter with the daemon's packages, for steps that the engine executes.
        "COTERIE_PYTHON": sys.executable,
    }


def build_step_variables(github: Mapping[str, Json]) -> dict[str, str]:
    """Return the step-specific variables for a step's `github` context."""
    return _to_github_variables(github, _STEP_KEYS)


def _to_github_variables(github: Mapping[str, Json], keys: Iterable[str]) -> dict[str, str]:
    return {f"GITHUB_{key.upper()}": _to_string(github[key]) for key in keys if key in github}


def build_default_variables(config: JobConfig) -> dict[str, str]:
    """Return the variables that a workflow may override."""
    workspace = config.workspace
    temp = str(workspace.to_job(workspace.temp))
    directories = {"HOME": str(workspace.to_job(workspace.home)), "TMPDIR": temp, "TMP": temp, "TEMP": temp}
    return {**config.base_env, **directories, "CI": "true"}


def _to_string(value: Json) -> str:
    match value:
        case bool():
            return "true" if value else "false"
        case None:
            return ""
        case _:
            return str(value)
