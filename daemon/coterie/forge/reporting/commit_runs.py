"""Finds the commit to which a run's statuses belong, and the other runs that share those statuses."""

import re
from dataclasses import dataclass
from typing import Final

from coterie_protocols.dialects import DIALECTS
from coterie_protocols.formats.commit_ids import COMMIT_ID
from coterie_protocols.replica.queries.repositories import RepositoryQueries
from coterie_protocols.replica.queries.runs import RunQueries
from coterie_protocols.scheduling.runs.run import Run

REPORTED_EVENTS: Final = ("push", "pull_request", "pull_request_target", "merge_group")
"""The events whose runs judge a commit. A failed schedule or deployment must not block a pull request."""


@dataclass(frozen=True, slots=True)
class Commit:
    """A commit and the workflow that ran for it. `repository` has the form owner/name.

    `added_id` is the repository's ID if it was added explicitly, and otherwise empty. `workflow` is empty for all the
    moved workflows together, because their jobs can have the same names.
    """

    host: str
    repository: str
    sha: str
    workflow: str
    added_id: str = ""

    @property
    def file(self) -> str:
        """The workflow's file name. Unlike the workflow's title, it is the same for every run."""
        return self.workflow.rpartition("/")[2]


def find_commit(run: Run, runs: RunQueries, repositories: RepositoryQueries) -> Commit | None:
    """Return the commit that a poller started the run for, or None. A faithful rerun has that of its original run."""
    original = runs.get_original(run)
    origin = original.origin
    if origin is None or origin.trigger_key is None or origin.event not in REPORTED_EVENTS:
        return None
    if origin.is_trial or (run.origin is not None and run.origin.is_trial) or not runs.is_faithful_rerun(run):
        return None
    # The key is EVENT/REF/SHA, and may continue. A long ref is shortened in it.
    key = origin.trigger_key.key.removeprefix(f"{origin.event}/")
    match = re.match(rf"{re.escape(origin.ref)}/({COMMIT_ID})(?:/|$)", key) or re.search(rf"/({COMMIT_ID})(?:/|$)", key)
    provenance = repositories.get_provenance(original)
    # Older pollers write no provenance.
    if match is None or not (provenance.is_fetched if provenance else repositories.is_submitted_by_poller(original)):
        return None
    record = repositories.get(provenance.repository_id) if provenance else None
    if record is not None and (record.state or record.host_type not in DIALECTS):
        return None
    host, *path = (record.name if record else origin.file[0]).rsplit("/", 2)
    added_id = record.id if record and record.mode == "added" else ""
    workflow = "" if provenance and provenance.moved_as else origin.trigger_key.workflow
    return Commit(host, "/".join(path), match[1], workflow, added_id) if len(path) == 2 else None


def list_commit_runs(commit: Commit, runs: RunQueries, repositories: RepositoryQueries) -> list[Run]:
    """Return the runs of a workflow for a commit, oldest first, including invalidated ones.

    A rerun replaces the run that it repeats.
    """
    latest: dict[str, tuple[tuple[int, str], tuple[bool, int, int, str], Run]] = {}
    for run in runs.all:
        original = runs.get_original(run) if run.origin and run.origin.rerun else run
        if not run.origin or not original.origin or not (trigger_key := original.origin.trigger_key):
            continue
        if commit.sha not in trigger_key.key:
            continue
        other = find_commit(run, runs, repositories)
        if other is None or (other.host, other.repository, other.sha, other.file) != (
            commit.host,
            commit.repository,
            commit.sha,
            commit.file,
        ):
            continue
        number = run.origin.rerun.attempt if run.origin.rerun else 1
        attempt = not run.invalidation, number, run.origin.submitted_ms, run.id
        if original.id not in latest or latest[original.id][1] < attempt:
            latest[original.id] = (original.origin.submitted_ms, original.id), attempt, run
    return [run for _, _, run in sorted(latest.values(), key=lambda entry: entry[0])]
