"""The repository that a run belongs to, for everything that must not leak from one repository into another."""

import hashlib
from dataclasses import replace

from coterie_protocols.clock.ops import GROUP_CHARS_MAX, ConcurrencyGroup, TaskSpec
from coterie_protocols.scheduling.concurrency.group_rules import SCOPE_CHARS
from coterie_protocols.workflow.model import Submission
from coterie_protocols.workflow.run_metadata import RunMetadata


def get_repository_scope(git: RunMetadata) -> str:
    """Return what identifies a run's repository, or an empty string for a run outside any repository."""
    provenance = git.provenance
    if provenance is not None and provenance.is_added:
        return provenance.repository_id
    return get_source_name(git)


def get_source_name(git: RunMetadata) -> str:
    """Return the hosted name or the directory hash of a source tree's repository, or an empty string outside Git."""
    return (git.origin or git.folder or git.repository) if git.sha else ""


def may_follow(listener: RunMetadata, upstream: RunMetadata, *, is_upstream_fetched: bool, is_by_pollers: bool) -> bool:
    """Return whether a run may trigger a `workflow_run` workflow, given the git metadata of both.

    A run that was submitted by hand could pass any artifact to a deployment. It never starts the workflows of an added
    repository. It starts those of a watched or discovered one only if it `is_by_pollers`, which are trusted with the
    workflows' local secrets. A workflow that was registered outside any repository follows all runs.
    """
    scope, provenance = get_repository_scope(listener), listener.provenance
    if provenance is None or not provenance.is_fetched:
        return not scope or get_repository_scope(upstream) in ("", scope)
    return get_repository_scope(upstream) == scope and (
        is_upstream_fetched or (is_by_pollers and not provenance.is_added)
    )


def scope_group(group: ConcurrencyGroup | None, submission: Submission) -> ConcurrencyGroup | None:
    """Confine a concurrency group to the run's repository. A fork's group is confined to its pull request.

    A trial run never cancels a run of a commit, but still waits for it in a group that only serializes.

    In a run that was planned before version 3 of the rules, only a fork's groups are confined.
    """
    scope, provenance = get_repository_scope(submission.git), submission.git.provenance
    if group is None or not scope or not (submission.options.has_rules_v3 or (provenance and provenance.is_fork)):
        return group
    scope += f"#{provenance.pull_request}" if provenance and provenance.is_fork else ""
    scope += "#trial" if submission.git.is_trial and group.cancel_in_progress else ""
    scope += "#shadow" if submission.git.is_shadow else ""
    suffix = f"@{hashlib.sha256(scope.encode(errors='replace')).hexdigest()[:SCOPE_CHARS]}"
    return replace(group, name=group.name[: GROUP_CHARS_MAX - len(suffix)] + suffix)


def scope_tasks(tasks: tuple[TaskSpec, ...], submission: Submission) -> tuple[TaskSpec, ...]:
    """Confine the concurrency groups of tasks to the run's repository."""
    return tuple(replace(task, group=scope_group(task.group, submission)) if task.group else task for task in tasks)
