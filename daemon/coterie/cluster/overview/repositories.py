"""Summarizes each repository: its default branch, open pull requests, recent runs and their durations."""

from collections import Counter, defaultdict
from collections.abc import Callable, Container, Iterable, Sequence
from itertools import islice
from typing import Final

from coterie.cluster.overview.breakages import Breakage, find_breakage, list_branch_runs
from coterie.cluster.overview.insights.timings import measure_duration_s
from coterie.cluster.overview.run_index import IndexEntry, RunIndex
from coterie.cluster.overview.run_rows import RunRowBuilder
from coterie.cluster.overview.views import DurationView, PullRequestRow, RepositorySummary, RunRow
from coterie.cluster.runs.reuse import measure_savings
from coterie.cluster.triggers.views import RepositoryView
from coterie.system.wall_clock import unix_ms
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.replica.queries.runs import RunQueries
from coterie_protocols.replica.queries.transitions import TransitionQueries

REPOSITORIES_MAX: Final = 50
RUNS_INSPECTED_MAX: Final = 500
"""The number of each repository's newest runs that its summary is based on."""
OVERTAKEN_INSPECTED_MAX: Final = 10
"""The number of a workflow's runs whose records are loaded to compare their places in the forge's order."""
WORKFLOWS_SHOWN: Final = 10
PULL_REQUESTS_SHOWN: Final = 5
RECENT_SHOWN: Final = 5
DURATIONS_SHOWN: Final = 20
SAVINGS_PERIOD_MS: Final = 7 * 24 * 3600 * 1000
_URGENCY: Final = ("failure", "running", "queued", "cancelled", "success")


async def summarize_repositories(
    recorded: Sequence[RepositoryView],
    index: RunIndex,
    replica: ReplicaQueries,
    builder: RunRowBuilder,
    deleted: Container[tuple[str, str, str]],
) -> tuple[list[RepositorySummary], int]:
    """Return the most recently active repositories, and the number of all repositories.

    A repository that is not recorded appears too, if someone has submitted runs from a clone of it. `deleted`
    has the repository, branch and file of the workflows that no longer exist.
    """
    names = {alias.lower(): view.repository for view in recorded for alias in (*view.bound_names, view.repository)}
    views = {view.repository: view for view in recorded}
    entries = defaultdict[str, list[IndexEntry]](list)
    for entry in index.iter_newest():
        if entry.repository:
            entries[names.get(entry.repository, entry.repository)].append(entry)
    order = list(dict.fromkeys((*entries, *views)))
    selections = [
        _Selection(name, views.get(name), entries[name][:RUNS_INSPECTED_MAX], replica, deleted)
        for name in order[:REPOSITORIES_MAX]
    ]
    shown = {entry.run.id: entry for selection in selections for entry in selection.list_shown()}
    built = await builder.build_rows(list(shown.values()))
    breakages = dict(item for selection in selections for item in selection.find_breakages(index.get_reported_status))
    rows = {row.run: row for row in await builder.add_breakages(built, breakages)}
    return [selection.summarize(rows, replica.runs) for selection in selections], len(order)


class _Selection:
    """The runs that the summary of one repository shows. `entries` are its runs, newest first."""

    def __init__(
        self,
        name: str,
        view: RepositoryView | None,
        entries: Sequence[IndexEntry],
        replica: ReplicaQueries,
        deleted: Container[tuple[str, str, str]],
    ) -> None:
        self._name, self._view, self._recent = name, view, entries[:RECENT_SHOWN]
        self._entries = entries
        self._branch = view.default_branch if view else ""
        results = [entry for entry in entries if not entry.origin.is_trial]
        self._branch_runs = list_branch_runs(results, self._branch, replica.runs)
        existing = [
            run for run in self._branch_runs if (run.first.repository, self._branch, run.first.file) not in deleted
        ]
        self._latest = _select_latest((run.latest for run in existing), replica.transitions)
        self._history = [run.first for run in existing] or results
        self._numbers = sorted(view.pull_requests if view else (), reverse=True)
        self._pull_requests = {
            number: _select_latest((entry for entry in results if entry.pull_request == number), replica.transitions)
            for number in self._numbers[:PULL_REQUESTS_SHOWN]
        }

    def list_shown(self) -> list[IndexEntry]:
        return [*self._recent, *self._latest, *(entries[0] for entries in self._pull_requests.values() if entries)]

    def find_breakages(self, get_status: Callable[[IndexEntry], str]) -> list[tuple[str, Breakage]]:
        """Return the ID and the breakage of each failed run among the latest."""
        found = ((entry.run.id, find_breakage(entry, self._branch_runs, get_status)) for entry in self._latest)
        return [(run, breakage) for run, breakage in found if breakage]

    def summarize(self, rows: dict[str, RunRow], runs: RunQueries) -> RepositorySummary:
        workflow, durations = self._measure_durations(runs)
        savings = self._list_savings(runs)
        return RepositorySummary(
            repository=self._name,
            is_recorded=self._view is not None,
            problems=(*self._view.problems, *self._view.warnings) if self._view else (),
            default_branch=self._branch,
            status=self._latest[0].status if self._latest else None,
            latest=tuple(rows[entry.run.id] for entry in self._latest),
            pull_requests=tuple(
                PullRequestRow(number, rows[entries[0].run.id] if entries else None)
                for number, entries in self._pull_requests.items()
            ),
            open_pull_requests=len(self._numbers),
            recent=tuple(rows[entry.run.id] for entry in self._recent),
            trend_workflow=workflow,
            durations=durations,
            reuse_saved_s=sum(saved for saved, _ in savings),
            reuse_missed_s=sum(missed for _, missed in savings),
        )

    def _list_savings(self, runs: RunQueries) -> list[tuple[float, float]]:
        """Measure the recent runs that repeat a tree. No others can save anything, so they stay unloaded."""
        seen, since_ms, repeats = set[tuple[str, str]](), unix_ms() - SAVINGS_PERIOD_MS, list[IndexEntry]()
        for entry in reversed(self._entries):
            is_finished = entry.status not in ("queued", "running")
            if (entry.origin.tree, entry.file) in seen and is_finished and entry.origin.submitted_ms >= since_ms:
                entry.savings = entry.savings or measure_savings(entry.run, runs)
                repeats.append(entry)
            if entry.origin.tree:
                seen.add((entry.origin.tree, entry.file))
        return [entry.savings for entry in repeats if entry.savings]

    def _measure_durations(self, runs: RunQueries) -> tuple[str, tuple[DurationView, ...]]:
        """Return the workflow that ran most often, and its durations. Reruns are partial, so they are left out."""
        finished = [
            entry for entry in self._history if entry.status in ("success", "failure") and entry.origin.rerun is None
        ]
        if not finished:
            return "", ()
        [(file, _)] = Counter(entry.file for entry in finished).most_common(1)
        durations = [
            DurationView(entry.run.id, entry.status, measure_duration_s(entry, runs, ended_ms))
            for entry in islice((entry for entry in finished if entry.file == file), DURATIONS_SHOWN)
            if (ended_ms := runs.get_ended_ms(entry.run)) is not None
        ]
        return file.rpartition("/")[2], tuple(reversed(durations))


def _select_latest(newest: Iterable[IndexEntry], transitions: TransitionQueries) -> list[IndexEntry]:
    """Return the latest run of each workflow. Runs that need attention come first."""
    by_workflow = defaultdict[str, list[IndexEntry]](list)
    for entry in newest:
        if not entry.run.invalidation:
            by_workflow[entry.workflow_key].append(entry)
    latest = [_skip_overtaken(entries, transitions) for entries in by_workflow.values()]
    return sorted(latest, key=lambda entry: _URGENCY.index(entry.status))[:WORKFLOWS_SHOWN]


def _skip_overtaken(newest: Sequence[IndexEntry], transitions: TransitionQueries) -> IndexEntry:
    """Return the newest run, unless it was submitted late and then cancelled in favor of a later state of its ref."""
    selected = newest[0]
    for entry in newest[1:OVERTAKEN_INSPECTED_MAX]:
        if selected.status != "cancelled":
            break
        own, other = transitions.locate_run(selected.run), transitions.locate_run(entry.run)
        if own.chain == other.chain and own.position < other.position:
            selected = entry
    return selected
