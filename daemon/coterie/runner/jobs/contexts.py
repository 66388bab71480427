"""The contexts of expressions, and the variables of scripts.

Source: docs.github.com, "Contexts reference" and "Variables reference"; actions/runner, GitHubContext.cs.
"""

import platform
import sys
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, cast

from coterie.runner.output.masks import Masker
from coterie.sandbox.workspace import Workspace
from coterie.system.machine import architecture
from coterie_protocols.names import Cid, PeerId, RunId, Status
from coterie_protocols.results import NeedResult
from coterie_protocols.scheduling.run_numbers import numeric_id
from coterie_protocols.workflow.calls import workflow_ref
from coterie_protocols.workflow.known_contexts import SERVER_URL, strategy_context
from coterie_protocols.workflow.model import Json, PlannedJob, Submission
from coterie_protocols.workflow.value_names import TOKEN_NAME

if TYPE_CHECKING:  # a run on this machine alone has no task of a coterie
    from coterie_protocols.effects import StartTask

DEBUG_VALUE: Final = "ACTIONS_STEP_DEBUG"
"""The secret or configuration variable by which a user asks for debug messages."""
NEEDS_FILE: Final = "needs.json"
OF_MACHINE: Final = frozenset({"COTERIE_PYTHON", "TEMP", "TMP", "TMPDIR"})
"""Variables that mean nothing in a container."""
# The keys of the github context that become GITHUB_ variables: the same for all steps of a job, and those of one step.
_OF_JOB: Final = (
    *("actor", "actor_id", "api_url", "base_ref", "event_name", "event_path", "graphql_url", "head_ref", "job", "ref"),
    *("ref_name", "ref_protected", "ref_type", "repository", "repository_id", "repository_owner"),
    *("repository_owner_id", "retention_days", "run_attempt", "run_id", "run_number", "server_url", "sha"),
    *("triggering_actor", "workflow", "workflow_ref", "workflow_sha", "workspace"),
)
_OF_STEP: Final = (
    *("action", "action_path", "action_ref", "action_repository"),
    *("env", "output", "path", "state", "step_summary"),
)


@dataclass(frozen=True, slots=True)
class JobAttempt:
    """One attempt of a job, or of the run that all its jobs belong to.

    `claim` tells it from every other attempt. `needs` maps job keys to results, `ancestors` has those of every job that
    this one depends on, directly or not. `run_attempt` is 1, or which rerun of a run this is. `approved` are the
    environments that it may use, `owners` the members whose job it is; a run without a daemon has none.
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

    @classmethod
    def of(cls, task: "StartTask") -> "JobAttempt":
        """The part of a task that its jobs see."""
        return cls(
            run=task.run,
            task=task.task,
            attempt=task.attempt,
            claim=task.claim,
            needs=task.needs,
            ancestors=task.ancestors,
            run_attempt=task.run_attempt,
            approved=task.approved,
            owners=task.owners or (task.submitter,),
        )


@dataclass(frozen=True, slots=True)
class Setting:
    """The facts that are the same for all steps of one attempt.

    `secrets` and `variables` are those that the job sees, its environment's included. `masker` knows all secrets of the
    run from the beginning.
    """

    task: JobAttempt
    submission: Submission
    workspace: Workspace
    peer_name: str
    base_env: Mapping[str, str]
    secrets: Mapping[str, str] = field(default_factory=dict[str, str], repr=False)
    variables: Mapping[str, str] = field(default_factory=dict[str, str])
    masker: Masker = field(default_factory=Masker)


def github_context(setting: Setting, job: str) -> dict[str, Json]:
    """The `github` context as it stands outside of steps."""
    submission, task = setting.submission, setting.task
    git = submission.git
    repository, ref = git.get("repository", ""), git.get("ref", "")
    return {
        "actor": git.get("actor", ""),
        "actor_id": git.get("actor_id", ""),
        "api_url": "https://api.github.com",
        "base_ref": git.get("base_ref", ""),
        "event": cast(Json, submission.payload),
        "event_name": submission.event,
        "event_path": str(setting.workspace.files / "event.json"),
        "graphql_url": "https://api.github.com/graphql",
        "head_ref": git.get("head_ref", ""),
        "job": job,
        "ref": ref,
        "ref_name": git.get("ref_name", ""),
        "ref_protected": False,
        "ref_type": git.get("ref_type", ""),
        "repository": repository,
        "repository_id": git.get("repository_id", ""),
        "repository_owner": repository.partition("/")[0],
        "repository_owner_id": git.get("repository_owner_id", ""),
        "repositoryUrl": f"git://github.com/{repository}.git" if repository else "",
        "retention_days": "0",
        "run_attempt": str(task.run_attempt + task.attempt - 1),
        "run_id": str(numeric_id(task.run)),
        "run_number": git.get("run_number", "1"),
        "secret_source": "Actions" if setting.secrets else "None",
        "server_url": SERVER_URL,
        "sha": git.get("sha", ""),
        "token": setting.secrets.get(TOKEN_NAME, ""),
        "triggering_actor": git.get("actor", ""),
        "workflow": git.get("workflow", submission.plan.name),
        "workflow_ref": git.get("workflow_ref") or workflow_ref(submission),
        "workflow_sha": git.get("sha", ""),
        "workspace": str(setting.workspace.source),
    }


def runner_context(setting: Setting) -> dict[str, Json]:
    """The `runner` context."""
    return {
        "name": setting.peer_name,
        "os": platform.system(),
        "arch": architecture().upper(),
        "environment": "self-hosted",
        "temp": str(setting.workspace.temp),
        "tool_cache": str(setting.workspace.tools),
        "workspace": str(setting.workspace.root),
        **({"debug": "1"} if any(map(_asks_for_debug, (setting.secrets, setting.variables))) else {}),
    }


def _asks_for_debug(values: Mapping[str, str]) -> bool:
    return values.get(DEBUG_VALUE, "").lower() == "true"


def job_context(setting: Setting, status: str) -> dict[str, Json]:
    """The `job` context: unlike `github` it tells of the workflow that the job stands in, called or not."""
    ref, git = workflow_ref(setting.submission), setting.submission.git
    own = git.get("repository", "")
    repository = own if ref.startswith(f"{own}/") else "/".join(ref.split("/")[:2])
    return {
        "status": status,
        "workflow_ref": ref,
        "workflow_sha": git.get("sha", "") if repository == own else "",
        "workflow_repository": repository,
        "workflow_file_path": ref.removeprefix(f"{repository}/").partition("@")[0],
    }


def needs_context(needs: Mapping[str, NeedResult]) -> dict[str, Json]:
    """The `needs` context."""
    return {key: {"result": need.result, "outputs": cast(Json, dict(need.outputs))} for key, need in needs.items()}


def job_contexts(setting: Setting, job: PlannedJob) -> dict[str, Json]:
    """The contexts that are there before a job has steps."""
    return {
        "github": github_context(setting, job.job),
        "inputs": cast(Json, dict(setting.submission.inputs)),
        "matrix": cast(Json, dict(job.matrix)) if job.matrix else None,
        "needs": needs_context(setting.task.needs),
        "runner": runner_context(setting),
        "secrets": cast(Json, dict(setting.secrets)),
        "strategy": strategy_context(job.strategy),
        "vars": cast(Json, dict(setting.variables)),
    }


def condition_contexts(setting: Setting, job: str) -> dict[str, Json]:
    """The contexts that the `if` of a job can read: it is evaluated before the job has a runner."""
    return {
        "github": github_context(setting, job),
        "inputs": cast(Json, dict(setting.submission.inputs)),
        "needs": needs_context(setting.task.needs),
        "vars": cast(Json, dict(setting.variables)),
    }


def fixed_variables(setting: Setting, job: str) -> dict[str, str]:
    """The variables that no `env` can change and that are the same for all steps."""
    task, workspace = setting.task, setting.workspace
    return {
        **_github_variables(github_context(setting, job), _OF_JOB),
        **{f"RUNNER_{key.upper()}": _plain(value) for key, value in runner_context(setting).items()},
        "GITHUB_ACTIONS": "true",
        "RUNNER_TRACKING_ID": f"coterie_{task.claim}",
        "COTERIE_RUN": task.run,
        "COTERIE_TASK": task.task,
        "COTERIE_ATTEMPT": str(task.attempt),
        # The fencing token: who sees a higher attempt has seen this one superseded.
        "COTERIE_TOKEN": f"{task.attempt}:{task.claim}",
        # The same for every attempt, so that a service can recognise work that it has done already.
        "COTERIE_IDEMPOTENCY_KEY": f"{task.run}/{task.task}",
        # The `needs` context as a file: without quoting, and without the kernel's bound on a variable.
        "COTERIE_NEEDS_PATH": str(workspace.files / NEEDS_FILE),
        # The interpreter that has the daemon's own packages, for steps that are carried out by the engine.
        "COTERIE_PYTHON": sys.executable,
    }


def step_variables(github: Mapping[str, Json]) -> dict[str, str]:
    """The variables of one step alone, from its `github` context."""
    return _github_variables(github, _OF_STEP)


def _github_variables(github: Mapping[str, Json], keys: Iterable[str]) -> dict[str, str]:
    return {f"GITHUB_{key.upper()}": _plain(github[key]) for key in keys if key in github}


def default_variables(setting: Setting) -> dict[str, str]:
    """The variables that a workflow may change."""
    temp = str(setting.workspace.temp)
    places = {"HOME": str(setting.workspace.home), "TMPDIR": temp, "TMP": temp, "TEMP": temp}
    return {**setting.base_env, **places, "CI": "true"}


def _plain(value: Json) -> str:
    match value:
        case bool():
            return "true" if value else "false"
        case None:
            return ""
        case _:
            return str(value)
