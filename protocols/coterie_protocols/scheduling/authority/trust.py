"""Decides whether a run executes untrusted code: a fork's, or dependency versions that Dependabot chose.

The answer depends only on what a rerun, a called workflow and a debug run inherit from the original run.
"""

import re
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final, cast

from coterie_protocols.names import UntrustedOrigin

if TYPE_CHECKING:
    from coterie_protocols.clock.submission import RunFacts
    from coterie_protocols.workflow.model import Submission
    from coterie_protocols.workflow.run_metadata import RunMetadata

FORK_EVENTS: Final = frozenset({"pull_request", "pull_request_review", "pull_request_review_comment"})
"""The events that run a pull request's code. `pull_request_target` and `workflow_run` run the default branch's."""
FORK_GATE: Final = "fork"
"""The name that takes the place of an environment in the request to approve a fork's commit."""
DEPENDABOT_LOGIN: Final = "dependabot[bot]"
_ECOSYSTEMS: Final = (
    "bazel|bun|bundler|cargo|composer|conda|devcontainers|docker|docker_compose|dotnet_sdk|elm|github_actions|"
    "go_modules|gradle|helm|hex|julia|maven|npm_and_yarn|nuget|opentofu|pip|pre_commit|pub|rust_toolchain|submodules|"
    "swift|terraform|uv|vcpkg"
)
# A repository can replace the slash with another separator. The ecosystem then tells the branch from a person's.
_DEPENDABOT_BRANCH: Final = re.compile(rf"(refs/heads/)?dependabot(/|[-_]({_ECOSYSTEMS})[-_])")


def get_declared_origin(facts: "RunFacts | None") -> UntrustedOrigin:
    """Return where a run's untrusted code comes from according to its `submit` op, or "" if its code is trusted.

    Releases before 0.4.0 do not declare the origin, and their facts do not reveal Dependabot's pull requests. The
    machine that runs a job must therefore also check the plan.
    """
    if facts is None:
        return ""
    if facts.untrusted or facts.provenance is None:
        return facts.untrusted
    return "fork" if facts.provenance.is_fork else "dependabot" if is_dependabot_branch(facts.ref) else ""


def get_planned_origin(submission: "Submission") -> UntrustedOrigin:
    """Return where the untrusted code of a plan comes from, or "" if its code is trusted."""
    return find_untrusted_origin(submission.event, submission.payload, submission.git)


def find_untrusted_origin(event: str, payload: Mapping[str, object], git: "RunMetadata") -> UntrustedOrigin:
    """Return where the untrusted code of a run comes from, or "" if its code is trusted.

    Dependabot is recognized only in a recorded repository, so `coterie run` treats its branches like any other.
    Its branches count whoever pushes to them; other branches count only for the events that its account caused. A
    submission counts if such a branch or its last commit is checked out.
    """
    provenance = git.provenance
    if is_from_fork(event, payload) or (provenance is not None and provenance.is_fork):
        return "fork"
    return "dependabot" if provenance is not None and _is_from_dependabot(event, payload, git) else ""


def describe_origin(origin: UntrustedOrigin) -> str:
    """Return the origin as a noun phrase, as in "code from a fork"."""
    return "Dependabot" if origin == "dependabot" else "a fork"


def is_dependabot_branch(name: str) -> bool:
    """Return whether a branch name or a full ref is one of Dependabot's."""
    return _DEPENDABOT_BRANCH.match(name) is not None


def is_from_fork(event: str, payload: Mapping[str, object]) -> bool:
    """Return whether the event runs code from a pull request that was opened from another repository."""
    head = _get(payload, "pull_request", "head")
    if event not in FORK_EVENTS or not isinstance(head, dict) or "repo" not in head:
        return False
    base_name = _get_full_name(payload, "pull_request", "base", "repo") or _get_full_name(payload, "repository")
    return _get_full_name(payload, "pull_request", "head", "repo") != base_name


def _is_from_dependabot(event: str, payload: Mapping[str, object], git: "RunMetadata") -> bool:
    """The actor can only add to the evidence: whoever updates Dependabot's branch becomes the actor."""
    if is_dependabot_branch(git.ref) or git.dependabot_ref:
        return True
    if event == "pull_request_target" and git.ref.startswith("refs/pull/"):
        # A poller runs the default branch under its own ref. A member that simulates the event submits the head.
        return is_dependabot_branch(str(_get(payload, "pull_request", "head", "ref")))
    if event not in FORK_EVENTS:
        is_pushed = event in ("push", "create") and git.ref != f"refs/heads/{git.default_branch}"
        return is_pushed and git.actor == DEPENDABOT_LOGIN
    if _get(payload, "pull_request", "merged") is True:
        return False
    branches = (_get(payload, "pull_request", side, "ref") for side in ("head", "base"))
    return _get(payload, "pull_request", "user", "login") == DEPENDABOT_LOGIN or any(
        isinstance(branch, str) and is_dependabot_branch(branch) for branch in branches
    )


def _get_full_name(payload: Mapping[str, object], *path: str) -> str | None:
    """Return a repository's full name in lower case, or None if the repository was deleted."""
    name = _get(payload, *path, "full_name")
    return name.lower() if isinstance(name, str) else None


def _get(value: object, *path: str) -> object:
    for key in path:
        value = cast("Mapping[str, object]", value).get(key) if isinstance(value, Mapping) else None
    return value
