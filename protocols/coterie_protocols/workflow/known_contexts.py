"""Build the event payload and the contexts that are available to expressions before a job starts.

Source: docs.github.com, "Webhook events and payloads". Fields that only GitHub's web interface needs are omitted.
"""

from collections.abc import Mapping
from typing import Final

from coterie_protocols.workflow.expressions.values import to_text
from coterie_protocols.workflow.inputs import DISPATCH, input_texts
from coterie_protocols.workflow.model import Json, Strategy, Submission
from coterie_protocols.workflow.trigger_filters import text_at

SERVER_URL: Final = "https://github.com"
ORIGIN: Final = "origin"
"""The git metadata key for the repository including its host, as in github.com/acme/app."""
FOLDER: Final = "folder"
"""The git metadata key for the hash of a repository's directory, used if the repository has no host."""
FIRST_RUN: Final[Mapping[str, Json]] = {"run_id": "1", "run_number": "1", "run_attempt": "1"}
"""Placeholder run numbers for planning, since concurrency groups and names often use them before the run exists."""


def known_github(event: str, payload: Mapping[str, Json], git: Mapping[str, str]) -> dict[str, Json]:
    """Return the part of the `github` context that is available at planning time. `git` is `Submission.git`."""
    return {
        **FIRST_RUN,
        **git,
        "repository_owner": git.get("repository", "").partition("/")[0],
        "triggering_actor": git.get("actor", ""),
        "event_name": event,
        "event": dict(payload),
    }


def known_contexts(submission: Submission) -> dict[str, Json]:
    """Return the github, inputs and vars contexts, which are the same on every peer."""
    github = known_github(submission.event, submission.payload, submission.git)
    return {
        "github": {"workflow": submission.plan.name, **github},
        "inputs": dict(submission.inputs),
        "vars": dict(submission.variables.get("", {})),
    }


def strategy_context(strategy: Strategy) -> dict[str, Json]:
    """Return the `strategy` context of a matrix job."""
    return {
        "fail-fast": strategy.fail_fast,
        "job-index": strategy.job_index,
        "job-total": strategy.job_total,
        "max-parallel": strategy.max_parallel or strategy.job_total,
    }


def complete_payload(
    event: str, overrides: Mapping[str, Json], git: Mapping[str, str], workflow: str, inputs: Mapping[str, Json]
) -> dict[str, Json]:
    """Build the event payload for the file `workflow`. Values in `overrides` take precedence; `inputs` are typed."""
    defaults: dict[str, Json] = {"repository": repository_of(git), "sender": person(git.get("actor", ""))}
    if event in (DISPATCH, "schedule"):
        defaults["workflow"] = workflow
    if event == DISPATCH:
        defaults["ref"] = git.get("ref", "")
        defaults["inputs"] = input_texts(inputs)
    elif event == "push":
        defaults |= {"ref": git.get("ref", ""), "after": git.get("sha", ""), "created": False, "deleted": False}
        defaults |= {"forced": False, "pusher": {"name": git.get("actor", "")}}
    return {**defaults, **overrides}


def repository_of(git: Mapping[str, str]) -> dict[str, Json]:
    """Build the `repository` object of a payload from a submission's git metadata."""
    full_name = git.get("repository", "")
    owner, _, name = full_name.rpartition("/")
    return {
        "name": name,
        "full_name": full_name,
        "owner": {"login": owner, "name": owner},
        "default_branch": git.get("default_branch", "") or git.get("ref_name", ""),
        "html_url": f"{SERVER_URL}/{full_name}",
        "clone_url": f"{SERVER_URL}/{full_name}.git",
    }


def person(name: str) -> dict[str, Json]:
    """Build the object that represents a user in a payload."""
    return {"login": name, "type": "User"}


def git_of(event: str, payload: Mapping[str, Json], git: Mapping[str, str]) -> dict[str, str]:
    """Return the git metadata of the source tree, overridden by the values in the event payload."""
    overrides: dict[str, str] = {}
    if event == "push":
        overrides = {"ref": text_at(payload, "ref"), "sha": text_at(payload, "after")}
    elif event in ("pull_request", "pull_request_target"):
        number = payload.get("number")
        side_paths = ("pull_request", "head"), ("pull_request", "base")
        overrides = {
            "head_ref": text_at(payload, *side_paths[0], "ref"),
            "base_ref": text_at(payload, *side_paths[1], "ref"),
        }
        overrides["sha"] = text_at(payload, "pull_request", "merge_commit_sha") or text_at(
            payload, *side_paths[0], "sha"
        )
        overrides["ref"] = f"refs/pull/{to_text(number)}/merge" if isinstance(number, int) else ""
    overrides |= {
        "actor": text_at(payload, "sender", "login"),
        "repository": text_at(payload, "repository", "full_name"),
    }
    metadata = {**git, **{name: value for name, value in overrides.items() if value}}
    return {**metadata, **ref_facts(metadata.get("ref", ""))}


def ref_facts(ref: str) -> dict[str, str]:
    """Return `ref_name` and `ref_type` for a full ref, or an empty dict for any other string."""
    for prefix, kind in (("refs/heads/", "branch"), ("refs/tags/", "tag"), ("refs/pull/", "branch")):
        if ref.startswith(prefix):
            return {"ref_name": ref.removeprefix(prefix), "ref_type": kind}
    return {}
