"""Evaluate a workflow file against this machine's policy, for `coterie policy check`."""

from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path

from coterie.cli.options import get_client, is_engine_workflow
from coterie.cli.runs.recorded_names import load_recorded_names
from coterie.cli.workflow.file import read_called_workflows, read_workflow
from coterie.cli.workflow.git_facts import read_git_facts
from coterie.settings.settings import Settings
from coterie.source.git.git_command import find_source_root
from coterie.source.git.repository_names import normalize_repository_name
from coterie_protocols.errors import UserError
from coterie_protocols.identity import PeerId
from coterie_protocols.policy import TaskFacts, allows_discovered_workflows, find_policy_violation
from coterie_protocols.scheduling.claims.task_facts import get_job_tags
from coterie_protocols.workflow.model import Submission
from coterie_protocols.workflow.planning.task_specs import build_run_facts
from coterie_protocols.workflow.run_metadata import RunMetadata
from coterie_protocols.workflow.syntax.tags import read_tags_untrusted


@dataclass(frozen=True, slots=True)
class PolicyCheckResult:
    """The result for one file. `jobs` maps each job to the reason it is denied, which is empty if it is allowed.

    `registers` is whether the daemon would register the file on discovering it at `location` on its forge. It is None
    if the file is not tagged for Coterie or has no forge.
    """

    jobs: dict[str, str]
    registers: bool | None
    location: str


def check_workflow_file(
    settings: Settings, file: Path, event: str | None, repository: str | None, ref: str | None, submitter: str | None
) -> PolicyCheckResult:
    """Evaluate the file in the working tree. Raise UserError if it is not a valid GitHub Actions workflow."""
    if is_engine_workflow(file):
        raise UserError(f"{file} is not a GitHub Actions workflow", "policies apply only to jobs that machines submit")
    policy, git = settings.policy.to_policy(), _read_git_facts(file, repository, ref)
    workflow = read_workflow(file, event, {}, False, git)
    files = {**read_called_workflows(find_source_root(file), workflow.text), workflow.plan.file: workflow.text}
    run_info = build_run_facts(Submission(workflow.plan, workflow.event, {}, {}, git, files), "job")
    facts = TaskFacts(
        (_resolve_submitter(submitter, settings),), workflow.event, frozenset(), run_info.repository, run_info.ref
    )
    jobs = {
        job.id: find_policy_violation(
            policy,
            replace(
                facts,
                labels=frozenset(label.lower() for label in job.labels),
                actions=(run_info.actions or {}).get(job.job, ()),
                steps=not job.deferred,
                tags=get_job_tags(run_info, job.job),
            ),
        )
        for job in workflow.plan.jobs
    }
    origin, branch = git.origin, git.ref
    is_tagged = read_tags_untrusted(workflow.text).route != "github"
    allowed = allows_discovered_workflows(settings.policy.allow, origin, branch, git.default_branch)
    location = f"{origin}@{branch.removeprefix('refs/heads/')}"
    return PolicyCheckResult(jobs, allowed if is_tagged and origin and branch else None, location)


def _read_git_facts(file: Path, repository: str | None, ref: str | None) -> RunMetadata:
    git = read_git_facts(file.absolute().parent, load_recorded_names)
    if repository is not None:
        git |= RunMetadata(origin=normalize_repository_name(repository) if "/" in repository else repository.lower())
    if ref is not None:
        git |= RunMetadata(ref=ref if ref.startswith("refs/") else f"refs/heads/{ref}")
    return git


def _resolve_submitter(name: str | None, settings: Settings) -> PeerId:
    """Return the submitter's name or peer ID, whichever the policy uses. A running daemon maps one to the other."""
    members = []
    with suppress(UserError):  # The check also works without a daemon.
        members = get_client(None).members()["members"]
    identifiers = {name or settings.name}
    for member in members:
        if name in (member["name"], member["peer"]) or (name is None and member["state"] == "self"):
            identifiers |= {str(member["name"]), str(member["peer"])}
    return PeerId(
        next((member for member in settings.policy.submitters or () if member in identifiers), name or settings.name)
    )
