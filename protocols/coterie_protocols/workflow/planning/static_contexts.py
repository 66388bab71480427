"""Build the event payload and the contexts that are available to expressions before a job starts.

Source: docs.github.com, "Webhook events and payloads". Fields that only GitHub's web interface needs are omitted.
"""

import re
from collections.abc import Mapping
from typing import Final

from coterie_protocols.scheduling.authority.trust import is_dependabot_branch
from coterie_protocols.workflow.events.trigger_filters import get_string_at
from coterie_protocols.workflow.expressions.values import to_text
from coterie_protocols.workflow.model import Json, Strategy, Submission
from coterie_protocols.workflow.planning.inputs import DISPATCH, stringify_inputs
from coterie_protocols.workflow.run_metadata import RunMetadata

SERVER_URL: Final = "https://github.com"
PLACEHOLDER_RUN_NUMBERS: Final[Mapping[str, Json]] = {"run_id": "1", "run_number": "1", "run_attempt": "1"}
"""Placeholder run numbers for planning, since concurrency groups and names often use them before the run exists."""


def get_host_urls(git: RunMetadata) -> dict[str, str]:
    """Return the `server_url`, `api_url` and `graphql_url` of the repository's host, which defaults to github.com.

    If only the server is known, assume the URL layout of GitHub's products, as GitHub's own tools do.
    """
    server = git.server_url or SERVER_URL
    if api := git.api_url:
        return {"server_url": server, "api_url": api, "graphql_url": git.graphql_url}
    if server == SERVER_URL or server.endswith(".ghe.com"):
        api = server.replace("://", "://api.", 1)
        return {"server_url": server, "api_url": api, "graphql_url": f"{api}/graphql"}
    return {"server_url": server, "api_url": f"{server}/api/v3", "graphql_url": f"{server}/api/graphql"}


def build_repository_url(git: RunMetadata) -> str:
    return f"{get_host_urls(git)['server_url']}/{git.repository}"


def build_static_github_context(event: str, payload: Mapping[str, Json], git: RunMetadata) -> dict[str, Json]:
    """Return the part of the `github` context that is available at planning time."""
    return {
        **PLACEHOLDER_RUN_NUMBERS,
        **git.to_map(),
        **get_host_urls(git),
        "repository_owner": git.repository.partition("/")[0],
        "triggering_actor": git.actor,
        "event_name": event,
        "event": dict(payload),
    }


def build_static_contexts(submission: Submission) -> dict[str, Json]:
    """Return the github, inputs and vars contexts, which are the same on every peer."""
    github = build_static_github_context(submission.event, submission.payload, submission.git)
    return {
        "github": {"workflow": submission.plan.name, **github},
        "inputs": dict(submission.inputs),
        "vars": dict(submission.variables.get("", {})),
    }


def build_strategy_context(strategy: Strategy) -> dict[str, Json]:
    """Return the `strategy` context of a matrix job."""
    return {
        "fail-fast": strategy.fail_fast,
        "job-index": strategy.job_index,
        "job-total": strategy.job_total,
        "max-parallel": strategy.max_parallel or strategy.job_total,
    }


def complete_payload(
    event: str, overrides: Mapping[str, Json], git: RunMetadata, workflow: str, inputs: Mapping[str, Json]
) -> dict[str, Json]:
    """Build the event payload for the file `workflow`. Values in `overrides` take precedence; `inputs` are typed."""
    defaults: dict[str, Json] = {
        "repository": build_repository_payload(git),
        "sender": build_user_payload(git.actor),
    }
    if event in (DISPATCH, "schedule"):
        defaults["workflow"] = workflow
    if event == DISPATCH:
        defaults["ref"] = git.ref
        defaults["inputs"] = stringify_inputs(inputs)
    elif event == "push":
        defaults |= {"ref": git.ref, "after": git.sha, "created": False, "deleted": False}
        defaults |= {"forced": False, "pusher": {"name": git.actor}}
    return {**defaults, **overrides}


def build_repository_payload(git: RunMetadata) -> dict[str, Json]:
    """Build the `repository` object of a payload from a submission's git metadata."""
    full_name = git.repository
    owner, _, name = full_name.rpartition("/")
    account: dict[str, Json] = {"login": owner, "name": owner}
    if re.fullmatch("[0-9]{1,18}", git.repository_owner_id):
        account["id"] = int(git.repository_owner_id)
    return {
        "name": name,
        "full_name": full_name,
        "owner": account,
        "default_branch": git.default_branch or git.ref_name,
        "html_url": build_repository_url(git),
        "clone_url": f"{build_repository_url(git)}.git",
    }


def build_user_payload(name: str) -> dict[str, Json]:
    """Build the object that represents a user in a payload."""
    return {"login": name, "type": "Bot" if name.endswith("[bot]") else "User"}


def merge_git_metadata(event: str, payload: Mapping[str, Json], git: RunMetadata) -> RunMetadata:
    """Return the git metadata of the source tree, overridden by the values in the event payload.

    A poller's metadata is already complete, also in a rerun.
    """
    if git.is_packed_by_poller:
        return git
    overrides = RunMetadata()
    if event == "push":
        overrides = RunMetadata(ref=get_string_at(payload, "ref"), sha=get_string_at(payload, "after"))
    elif event in ("pull_request", "pull_request_target"):
        number, merge = payload.get("number"), get_string_at(payload, "pull_request", "merge_commit_sha")
        overrides = RunMetadata(
            head_ref=get_string_at(payload, "pull_request", "head", "ref"),
            base_ref=get_string_at(payload, "pull_request", "base", "ref"),
            sha=merge or get_string_at(payload, "pull_request", "head", "sha"),
            ref=f"refs/pull/{to_text(number)}/merge" if isinstance(number, int) else "",
        )
    overrides |= RunMetadata(
        actor=get_string_at(payload, "sender", "login"), repository=get_string_at(payload, "repository", "full_name")
    )
    if overrides.ref and is_dependabot_branch(git.ref):  # the payload changes the ref, but not the files
        overrides |= RunMetadata(dependabot_ref=git.ref)
    git |= overrides.drop_empty()
    return git | parse_ref_metadata(git.ref)


def parse_ref_metadata(ref: str) -> RunMetadata:
    """Return `ref_name` and `ref_type` for a full ref, or neither for any other string."""
    for prefix, kind in (("refs/heads/", "branch"), ("refs/tags/", "tag"), ("refs/pull/", "branch")):
        if ref.startswith(prefix):
            return RunMetadata(ref_name=ref.removeprefix(prefix), ref_type=kind)
    return RunMetadata()
