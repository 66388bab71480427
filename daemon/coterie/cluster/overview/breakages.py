"""Finds the commits that broke a branch: those between a workflow's last success and its first failure since."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import dropwhile, takewhile
from typing import Final, NamedTuple

from coterie.cluster.overview.commits import CommitInfo
from coterie.cluster.overview.run_index import IndexEntry
from coterie.cluster.overview.views import BreakageView, CommitView
from coterie.source.git.changes import PAYLOAD_COMMITS_MAX
from coterie_protocols.clock.ops import RunId
from coterie_protocols.replica.queries.runs import RunQueries

PUSHES_INSPECTED_MAX: Final = 50
"""The number of runs between a success and a failure whose plans are read."""
COMMITS_SHOWN: Final = 20
_FOREIGN_EVENTS: Final = ("pull_request_target", "delete")
"""These events run on the default branch, but their results are about other commits."""


class BranchRun(NamedTuple):
    """The `first` attempt of a run, which determines its place in the branch's history, and the `latest` one."""

    first: IndexEntry
    latest: IndexEntry


def list_branch_runs(newest: Iterable[IndexEntry], branch: str, runs: RunQueries) -> list[BranchRun]:
    """Return the results of a branch, newest first, given the runs of its repository.

    A rerun takes the place of its original, so that repeating an old commit says nothing about the newer ones.
    """
    latest: dict[RunId, IndexEntry] = {}
    first: dict[RunId, IndexEntry] = {}
    for entry in newest:
        if (
            branch
            and entry.branch == branch
            and not entry.origin.is_trial
            and entry.origin.event not in _FOREIGN_EVENTS
        ):
            original = runs.get_original(entry.run).id
            latest.setdefault(original, entry)
            first.pop(original, None)
            first[original] = entry
    return [BranchRun(entry, latest[original]) for original, entry in first.items()]


class Breakage(NamedTuple):
    """A success, the failure that followed it, and the branch's runs for pushes between them, of any workflow."""

    success: IndexEntry
    failure: IndexEntry
    pushes: Sequence[IndexEntry]
    next_success: RunId | None

    @property
    def entries(self) -> tuple[IndexEntry, ...]:
        """The runs whose commits `describe` needs."""
        return (self.success, self.failure, *self.pushes)

    def describe(self, get_commit: Callable[[IndexEntry], CommitInfo]) -> BreakageView:
        good, bad = get_commit(self.success), get_commit(self.failure)
        pushes = {push.sha: push for push in map(get_commit, (*self.pushes, self.failure)) if push.pushed}
        commits, is_complete = trace_pushes(good.sha, bad.sha, pushes)
        if not commits and not is_complete and bad.sha:
            commits = [CommitView(bad.sha, bad.title, bad.author, bad.url)]
        return BreakageView(
            self.success.run.id,
            self.failure.run.id,
            tuple(commits[:COMMITS_SHOWN]),
            is_complete and len(commits) <= COMMITS_SHOWN,
            bad.links.link_comparison(good.sha, bad.sha),
            self.next_success,
        )


def find_breakage(
    failed: IndexEntry, history: Sequence[BranchRun], get_status: Callable[[IndexEntry], str]
) -> Breakage | None:
    """Return the start of the failures that `failed` belongs to, or None if no success precedes them.

    Only runs for the same event are compared, because other events may run other jobs.
    """
    older = list(dropwhile(lambda run: run.latest.run is not failed.run, history))
    if not older or get_status(failed) != "failure":
        return None

    def is_comparable(entry: IndexEntry) -> bool:
        return (entry.workflow_key, entry.origin.event) == (failed.workflow_key, failed.origin.event)

    newer = (run.latest for run in reversed(history[: -len(older)]) if is_comparable(run.latest))
    next_success = next((entry.run.id for entry in newer if get_status(entry) == "success"), None)
    start = 0
    for index, (_, entry) in enumerate(older):
        if not is_comparable(entry):
            continue
        if (status := get_status(entry)) == "failure":
            start = index
        elif status == "success":
            pushes = [run.first for run in older[start + 1 : index] if run.first.origin.event == "push"]
            return Breakage(entry, older[start].latest, pushes[:PUSHES_INSPECTED_MAX], next_success)
    return None


def trace_pushes(good: str, bad: str, pushes: Mapping[str, CommitInfo]) -> tuple[list[CommitView], bool]:
    """Follow the pushes back from `bad` to `good`. Return their commits, and whether there can be no others."""
    commits: dict[str, CommitView] = {}
    remaining, sha, is_truncated = dict(pushes), bad, False
    while sha != good and (push := remaining.pop(sha, None)):
        suspects = list(takewhile(lambda commit: commit.sha != good, push.pushed))
        commits |= {commit.sha: commit for commit in suspects}
        is_truncated |= len(suspects) >= PAYLOAD_COMMITS_MAX
        sha = push.before if len(suspects) == len(push.pushed) else good
    return list(commits.values()), bool(good) and sha == good and not is_truncated
