"""The payload of the `workflow_run` event. Source: docs.github.com, "Webhook events and payloads"."""

from collections.abc import Callable, Mapping
from typing import Final

from coterie.system.wall_clock import format_forge_time
from coterie_protocols.names import PeerId
from coterie_protocols.replica.queries.runs import RunQueries
from coterie_protocols.scheduling.runs.reruns import get_run_attempt
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.runs.run_numbers import to_numeric_id
from coterie_protocols.workflow.events.trigger_filters import get_string_at
from coterie_protocols.workflow.model import Json, Submission
from coterie_protocols.workflow.planning.static_contexts import build_repository_payload, build_user_payload

RUN_STATUSES: Final = {"requested": "queued", "in_progress": "in_progress", "completed": "completed"}


def build_workflow_run_event(
    action: str, run: Run, submission: Submission, runs: RunQueries, name_member: Callable[[PeerId], str] = str
) -> dict[str, Json]:
    """Build `github.event` for an activity of `run`, whose plan is `submission`."""
    assert run.origin is not None, "only submitted runs have activities"
    git, payload, plan, origin = submission.git, submission.payload, submission.plan, run.origin
    repository, actor = build_repository_payload(git) | get_repository_identity(payload), build_user_payload(git.actor)
    person, inherited = runs.get_person(run), get_string_at(payload, "workflow_run", "triggering_actor", "login")
    requester = person.login if person else name_member(origin.submitter) if origin.rerun else inherited
    pull_request = payload.get("pull_request")
    head = pull_request.get("head") if isinstance(pull_request, dict) else None
    head_repository = head.get("repo", repository) if isinstance(head, dict) else repository
    is_own_branch = get_string_at({"head": head_repository}, "head", "full_name") == repository["full_name"]
    head_sha = get_string_at(payload, "pull_request", "head", "sha") or git.sha
    title = get_string_at(payload, "pull_request", "title") or get_string_at(payload, "head_commit", "message")
    id_, number = to_numeric_id(runs.get_original(run).id), git.run_number
    workflow_id = compute_workflow_id(git.repository, plan.file)
    workflow_run: dict[str, Json] = {
        "id": id_,
        "name": plan.name,
        "display_title": plan.run_name or title.partition("\n")[0] or plan.name,
        "path": plan.file,
        "workflow_id": workflow_id,
        "run_number": int(number) if number.isdecimal() else 1,
        "run_attempt": get_run_attempt(run),
        "event": submission.event,
        "status": RUN_STATUSES[action],
        "conclusion": runs.get_event_conclusion(run) if action == "completed" else None,
        # The built-in checkout recognizes Dependabot's code by this name, whatever a submitter has called it.
        "head_branch": git.dependabot_ref.removeprefix("refs/heads/") or git.head_ref or git.ref_name,
        "head_sha": head_sha,
        "head_commit": _find_head_commit(payload, head_sha) or {"id": head_sha, "message": git.title},
        "repository": repository,
        "head_repository": head_repository,
        # GitHub lists only pull requests from the repository's own branches.
        "pull_requests": [_summarize(pull_request)] if isinstance(pull_request, dict) and is_own_branch else [],
        "html_url": f"{repository['html_url']}/commit/{head_sha}",  # the host has no page for the run itself
        "created_at": format_forge_time(origin.submitted_ms),
        "run_started_at": format_forge_time(origin.submitted_ms),
        "updated_at": format_forge_time(runs.get_ended_ms(run) or origin.submitted_ms),
        "actor": actor,
        "triggering_actor": build_user_payload(requester or git.actor),
    }
    workflow: dict[str, Json] = {"id": workflow_id, "name": plan.name, "path": plan.file, "state": "active"}
    event: dict[str, Json] = {"action": action, "workflow_run": workflow_run, "workflow": workflow}
    if submission.event == "workflow_run":
        # GitHub omits this. The built-in checkout needs it to recognize the untrusted code that started a chain.
        event["first_workflow_run"] = payload.get("first_workflow_run") or payload.get("workflow_run")
    return event


def compute_workflow_id(full_name: str, path: str) -> int:
    return to_numeric_id(f"{full_name}:{path}")


def get_repository_identity(payload: Mapping[str, Json]) -> dict[str, Json]:
    """Return the `id` and `private` of a payload's repository, which git metadata lacks, if it has them."""
    repository = payload.get("repository")
    fields = repository if isinstance(repository, dict) else {}
    return {key: value for key in ("id", "private") if isinstance(value := fields.get(key), int)}


def _find_head_commit(payload: Mapping[str, Json], sha: str) -> Json:
    """Return the description of a commit from an event, or from the run that it follows if that had the same commit."""
    followed = payload.get("workflow_run")
    if isinstance(followed, dict) and followed.get("head_sha") == sha:
        return followed.get("head_commit")
    return payload.get("head_commit")


def _summarize(pull_request: dict[str, Json]) -> Json:
    sides: dict[str, Json] = {
        side: {key: get_string_at(pull_request, side, key) for key in ("ref", "sha")} for side in ("head", "base")
    }
    # GitHub omits the author. The built-in checkout needs it to recognize Dependabot's code on any branch.
    author = build_user_payload(get_string_at(pull_request, "user", "login"))
    return {**{key: pull_request.get(key) for key in ("id", "number", "url")}, **sides, "user": author}
