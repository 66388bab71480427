"""Finds the privileged jobs of workflow files: those with a secret, an environment or a write permission."""

from collections.abc import Mapping
from functools import lru_cache
from typing import Final, NamedTuple

from coterie_protocols.workflow.authority.token_permissions import read_permissions
from coterie_protocols.workflow.model import Plan
from coterie_protocols.workflow.planning.calls import CALL_DEPTH_MAX, resolve_call
from coterie_protocols.workflow.secrets.secret_usage import ALL, find_secrets_by_job
from coterie_protocols.workflow.secrets.secret_validation import list_token_names
from coterie_protocols.workflow.syntax.parser import parse_workflow_untrusted

PARSED_MAX: Final = 64
_EARLIER_RUNS: Final = (
    "run-id",
    "gh run download",
    "actions/artifacts",
    "action-download-artifact",
    "downloadArtifact",
)
"""The usual ways to ask for the artifacts of another run. A tainted run is hidden from any other way too."""


class _Job(NamedTuple):
    is_privileged: bool
    writes: bool | None
    """None if the job inherits its permissions."""
    call: str


def list_privileged_jobs(name: str, files: Mapping[str, str], host_type: str, writes: bool) -> list[str]:
    """Return the keys of a file's privileged jobs, including those that call one, or ALL if the file is unreadable.

    `writes` says whether a job without `permissions` can write.
    """
    found: dict[tuple[str, bool], list[str]] = {}

    def visit(file: str, inherited: bool, depth: int) -> list[str]:
        if (file, inherited) not in found:
            jobs = _read_jobs(files[file], host_type) if file in files and depth <= CALL_DEPTH_MAX else {}
            found[file, inherited] = (
                [ALL]
                if not jobs
                else [
                    key
                    for key, job in jobs.items()
                    if job.is_privileged
                    or (inherited if job.writes is None else job.writes)
                    or (job.call and visit(resolve_call(job.call, file), False, depth + 1))
                ]
            )
        return found[file, inherited]

    return visit(name, writes, 0)


@lru_cache(maxsize=PARSED_MAX)
def _read_jobs(text: str, host_type: str) -> Mapping[str, _Job]:
    workflow, _ = parse_workflow_untrusted(text)
    if workflow is None:
        return {}
    secrets, jobs = find_secrets_by_job(text), dict[str, _Job]()
    for job in workflow.jobs:
        node = job.nodes.get("permissions", workflow.nodes.get("permissions"))
        jobs[job.key] = _Job(
            bool(secrets.get(job.key, {ALL}) - list_token_names(host_type)) or "environment" in job.nodes,
            None if node is None else "write" in read_permissions(node).values(),
            job.call.uses if job.call else "",
        )
    return jobs


def list_dependent_jobs(plan: Plan, key: str) -> set[str]:
    """Return the keys of the jobs that need a job, directly or indirectly."""
    reached = {key}
    for job in plan.jobs:  # each job comes after its dependencies
        if not reached.isdisjoint(job.needs_jobs):
            reached.add(job.job)
    return reached - {key}


def find_artifact_reader(files: Mapping[str, str]) -> str:
    """Return a workflow that appears to download the artifacts of other runs, or an empty string.

    Even one without privileges could pass them on, in a cache or as artifacts of its own.
    """
    return next((name for name, text in files.items() if "workflow_run" in text or downloads_artifacts(text)), "")


def downloads_artifacts(text: str) -> bool:
    """Return whether a workflow appears to download the artifacts of another run."""
    return any(word in text for word in _EARLIER_RUNS)
