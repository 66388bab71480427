"""Why a workflow has to stay on the forge. Each obstacle is a reason, and the one change that removes it."""

import re
import shlex
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from coterie.cluster.oidc_signers import list_signers
from coterie.forge.repositories.subscription import Subscription
from coterie_protocols.names import CONTAINERS_LABEL
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.scheduling.repositories import Repository
from coterie_protocols.workflow.authority.privileged_jobs import downloads_artifacts
from coterie_protocols.workflow.authority.token_permissions import WRITE_ALL, requests_identity, resolve_permissions
from coterie_protocols.workflow.authority.trusted_publishing import needs_forge_identity
from coterie_protocols.workflow.model import PlannedJob, Step, Submission, Trigger
from coterie_protocols.workflow.planning.run_options import is_other_platform
from coterie_protocols.workflow.secrets.secret_usage import mentions_token
from coterie_protocols.workflow.syntax.action_reference import iter_action_names

RELAYED_SCOPES: Final = frozenset(
    {"actions", "checks", "contents", "deployments", "issues", "pull-requests", "statuses"}
)
"""The permissions with which a job's token can write anything."""
_BELONGS: Final = "that job belongs on the forge; to move the other jobs, put it in a separate file"
_CODE_SCANNING: Final = "it uploads to GitHub's code scanning"
_HOSTED_ACTIONS: Final = {"actions/deploy-pages": "it deploys to GitHub Pages", "github/codeql-action": _CODE_SCANNING}
_REPOSITORY_OPTION: Final = re.compile(r"(?: -R| --repo|repos/)(.+)")
_MERGE_COMMAND: Final = re.compile(r"\bgh +pr +merge\b")


def find_trigger_obstacles(triggers: Iterable[Trigger], subscription: Subscription) -> Iterator[tuple[str, str]]:
    unserved = set[str]().union(*map(subscription.list_unserved, triggers))
    if "pull_request_target" in unserved:
        command = shlex.join(("coterie", "repository", "add", subscription.repository.url, "--pull-request-target"))
        yield "`pull_request_target` is turned off", f"if it may get secrets for pull requests from forks: {command}"
    if others := ", ".join(sorted(unserved - {"pull_request_target"})):
        remedy = "the workflow belongs on the forge, unless you remove those triggers"
        yield f"these of its triggers are not served: {others}", remedy


def find_job_obstacles(
    submission: Submission, job: PlannedJob, replica: ReplicaQueries, repository: Repository
) -> Iterator[tuple[str, str]]:
    yield from _find_label_obstacles(job, replica)
    scopes = _list_write_scopes(submission, job)
    hosted = [reason for name, reason in _HOSTED_ACTIONS.items() if any(_uses(step, name) for step in job.steps)]
    if "security-events" in scopes:  # any action can upload its findings
        hosted.append(_CODE_SCANNING)
    yield from ((reason, _BELONGS) for reason in hosted)
    if not hosted and requests_identity(submission, job.job):
        if needs_forge_identity(job.steps):
            yield "it needs the forge's OpenID Connect token, as for trusted publishing", _BELONGS
        elif not list_signers(replica):
            yield (
                "it needs an OpenID Connect token",
                "run `coterie oidc --enable`, and let its service trust that issuer",
            )
    registry = f"use a stored token instead of `github.token` and `packages: write`: {_store('REGISTRY', repository)}"
    if "packages" in scopes:
        yield "it publishes packages with the forge's own token", registry
    for step in job.steps:
        if _uses(step, "docker/login-action") and mentions_token(step.with_.get("password", ""), repository.host_type):
            yield "it logs in to a registry with the forge's own token", registry
        env = {**submission.plan.env, **job.env, **step.env}
        token = env.get("GH_TOKEN") or env.get("GITHUB_TOKEN", "")
        if _MERGE_COMMAND.search(step.run or "") and mentions_token(token, repository.host_type):
            remedy = f"give that step a stored token as `GH_TOKEN`: {_store('MERGE', repository)}"
            yield "it merges pull requests with the forge's own token", remedy
        if _downloads_with_stored_token(step, env, repository):
            remedy = "give that step `github.token`, and its job the permission `actions: read`"
            yield "it asks for earlier artifacts with a stored token, which sees only the forge's runs", remedy


def _downloads_with_stored_token(step: Step, env: Mapping[str, str], repository: Repository) -> bool:
    """A step that names another repository needs such a token."""
    if not downloads_artifacts(step.run or step.uses or ""):
        return False
    option = _REPOSITORY_OPTION.search(step.run or "")
    target = option[1] if option else step.with_.get("repo") or env.get("GH_REPO", "")
    own_names = ("github.repository ", "github.repository}", "GITHUB_REPOSITORY", repository.full_name)
    if target and not any(name in target for name in own_names):
        return False
    token = (env.get("GH_TOKEN") or env.get("GITHUB_TOKEN", "")) if step.run else step.with_.get("github_token", "")
    return "secrets." in token and not mentions_token(token, repository.host_type)


def find_token_warnings(submission: Submission, job: PlannedJob, repository: Repository) -> Iterator[str]:
    """Yield the write permissions that would have no effect. A job may declare one without using it."""
    for scope in sorted(_list_write_scopes(submission, job) - RELAYED_SCOPES - {"id-token"}):
        remedy = f"give the steps that need it a stored token: {_store('FORGE', repository)}"
        yield f"`{scope}: write` has no effect on `github.token` here; {remedy}"


def _find_label_obstacles(job: PlannedJob, replica: ReplicaQueries) -> Iterator[tuple[str, str]]:
    def is_offered(*labels: str) -> bool:
        return any(replica.capacity.offers(peer, labels) for peer in replica.members.find_with_role("work"))

    if not job.labels or is_offered(*job.labels):
        return
    missing = [label for label in job.labels if not is_offered(label)] or job.labels
    if any(map(is_other_platform, missing)):
        remedy = (
            "move the Windows and macOS jobs to a separate file, or keep the workflow on the forge and run its Linux "
            "jobs on self-hosted runners (docs/guides/other-platforms.md)"
        )
    elif list(missing) == [CONTAINERS_LABEL]:
        remedy = "install Podman on a machine that runs jobs (docs/guides/docker.md)"
    else:
        remedy = "add a suitable machine, or list the label under `labels` in the settings of one"
    yield f"no machine has the {'label' if len(missing) == 1 else 'labels'} {', '.join(missing)}", remedy


def _list_write_scopes(submission: Submission, job: PlannedJob) -> set[str]:
    """Return the scopes that a job asks to write by name, rather than through `write-all`."""
    permissions = resolve_permissions(submission, job.job)
    return set() if permissions == WRITE_ALL else {scope for scope, level in permissions.items() if level == "write"}


def _store(purpose: str, repository: Repository) -> str:
    return shlex.join(("coterie", "secret", "set", f"{purpose}_TOKEN", "-r", repository.name))


def _uses(step: Step, *prefixes: str) -> bool:
    return any(name.lower().startswith(prefixes) for name in iter_action_names(step.uses))
