"""Judges a workflow file by this machine's policy, for `coterie policy check`."""

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path

from coterie.cli.options import client_of, is_engine_workflow
from coterie.cli.workflow.file import git_facts, read_workflow, workflows_beside
from coterie.settings.settings import Settings
from coterie.source.git.git_command import source_root
from coterie.source.git.repository_names import repository_name
from coterie_protocols.errors import UserError
from coterie_protocols.identity import PeerId
from coterie_protocols.policy import TaskFacts, allows_found, refusal
from coterie_protocols.scheduling.task_facts import tags_of
from coterie_protocols.workflow.known_contexts import ORIGIN
from coterie_protocols.workflow.model import Submission
from coterie_protocols.workflow.tags import read_tags_untrusted
from coterie_protocols.workflow.task_specs import run_facts


@dataclass(frozen=True, slots=True)
class JudgedFile:
    """The verdict on a file: its jobs, each with the reason why it is refused, or none.

    `registers` tells whether the daemon registers the file when it finds it at its host; None for one that is not
    tagged for it, or has no host. `place` is where it is found.
    """

    jobs: dict[str, str]
    registers: bool | None
    place: str


def judge_file(
    settings: Settings, file: Path, event: str | None, repository: str | None, ref: str | None, submitter: str | None
) -> JudgedFile:
    """Judges a file as it lies here. Raises UserError."""
    if is_engine_workflow(file):
        raise UserError(f"{file} is no GitHub Actions file", "a policy is for jobs that members submit")
    policy, git = settings.policy.policy(), _facts(file, repository, ref)
    workflow = read_workflow(file, event, {}, False, git)
    files = {**workflows_beside(source_root(file), workflow.text), workflow.plan.file: workflow.text}
    told = run_facts(Submission(workflow.plan, workflow.event, {}, {}, git, files), "job")
    facts = TaskFacts((_submitter(submitter, settings),), workflow.event, frozenset(), told.repository, told.ref)
    jobs = {
        job.id: refusal(
            policy,
            replace(
                facts,
                labels=frozenset(label.lower() for label in job.labels),
                actions=(told.actions or {}).get(job.job, ()),
                steps=not job.deferred,
                tags=tags_of(told, job.job),
            ),
        )
        for job in workflow.plan.jobs
    }
    origin, branch = git.get(ORIGIN, ""), git.get("ref", "")
    is_tagged = read_tags_untrusted(workflow.text).route != "github"
    allowed = allows_found(settings.policy.allow, origin, branch, git.get("default_branch", ""))
    place = f"{origin}@{branch.removeprefix('refs/heads/')}"
    return JudgedFile(jobs, allowed if is_tagged and origin and branch else None, place)


def _facts(file: Path, repository: str | None, ref: str | None) -> Mapping[str, str]:
    git = git_facts(file.absolute().parent)
    if repository is not None:
        git = {**git, ORIGIN: repository_name(repository) if "/" in repository else repository.lower()}
    if ref is not None:
        git = {**git, "ref": ref if ref.startswith("refs/") else f"refs/heads/{ref}"}
    return git


def _submitter(name: str | None, settings: Settings) -> PeerId:
    """The member by the name or the peer id that the policy has for it, if a daemon tells that both are one."""
    members = []
    with suppress(UserError):  # the settings are judged without one
        members = client_of(None).members()["members"]
    called = {name or settings.name}
    for each in members:
        if name in (each["name"], each["peer"]) or (name is None and each["state"] == "self"):
            called |= {str(each["name"]), str(each["peer"])}
    return PeerId(next((each for each in settings.policy.submitters or () if each in called), name or settings.name))
