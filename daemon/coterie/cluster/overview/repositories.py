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
from coterie_protocols.replica.queries.transitions import TransitionQueries

REPOSITORIES_MAX: Final = 50
RUNS_INSPECTED_MAX: Final = 500
"""The number of each repository's newest runs that its summary is based on."""
OVERTAKEN_INSPECTED_MAX: Final = 10
"""The number of a workflow's runs whose records are loaded to compare their places in the forge's order."""
WORKFLOWS_SHOWN: Final = 10
ROWS_SHOWN: Final = 5
"""The number of pull requests, and of recent runs, in each summary of a list."""
OWN_PAGE_ROWS_SHOWN: Final = 15
"""The same for the summary of a single repository."""
DURATIONS_SHOWN: Final = 20
SAVINGS_PERIOD_MS: Final = 7 * 24 * 3600 * 1000
_URGENCY: Final = ("failure", "running", "queued", "cancelled", "success")


def group_runs(recorded: Sequence[RepositoryView], index: RunIndex) -> dict[str, list[IndexEntry]]:
    """Return the runs of each repository, newest first. The most recently active repository comes first.

    A repository that is not recorded appears too, if someone has submitted runs from a clone of it.
    """
    names = {alias.lower(): view.repository for view in recorded for alias in (*view.bound_names, view.repository)}
    entries = defaultdict[str, list[IndexEntry]](list)
    for entry in index.iter_newest():
        if repository := entry.repository:
            entries[names.get(repository, repository)].append(entry)
    return {name: entries[name][:RUNS_INSPECTED_MAX] for name in (*entries, *(view.repository for view in recorded))}


async def summarize_repositories(
    selections: Sequence["Selection"], index: RunIndex, builder: RunRowBuilder, count: int
) -> list[RepositorySummary]:
    """Return the summaries, each with `count` pull requests and recent runs."""
    shown = {entry.run.id: entry for selection in selections for entry in selection.list_shown(count)}
    built = await builder.build_rows(list(shown.values()))
    breakages = dict(item for selection in selections for item in selection.find_breakages(index.get_reported_status))
    rows = {row.run: row for row in await builder.add_breakages(built, breakages)}
    return [selection.summarize(rows, count) for selection in selections]


class Selection:
    """The runs that describe one repository. `entries` are its runs, newest first.

    `deleted` has the repository, branch and file of the workflows that no longer exist.
    """

    def __init__(
        self,
        name: str,
        view: RepositoryView | None,
        entries: Sequence[IndexEntry],
        replica: ReplicaQueries,
        deleted: Container[tuple[str, str, str]],
    ) -> None:
        self.name, self.view, self.entries, self._runs = name, view, entries, replica.runs
        self.branch = view.default_branch if view else ""
        self.problems = (*view.problems, *view.warnings) if view else ()
        results = [entry for entry in entries if not entry.origin.is_trial]
        self._branch_runs = list_branch_runs(results, self.branch, replica.runs)
        existing = [
            run for run in self._branch_runs if (run.first.repository, self.branch, run.first.file) not in deleted
        ]
        self.latest = _select_latest((run.latest for run in existing), replica.transitions)
        self.results = [run.latest for run in existing] or results
        self._history = [run.first for run in existing] or results
        proposed = {number: list[IndexEntry]() for number in sorted(view.pull_requests if view else (), reverse=True)}
        for entry in results if proposed else ():
            proposed.get(entry.pull_request, []).append(entry)
        self.pull_requests = {number: _select_latest(runs, replica.transitions) for number, runs in proposed.items()}

    def list_shown(self, count: int) -> list[IndexEntry]:
        proposed = (entries[0] for entries in islice(self.pull_requests.values(), count) if entries)
        return [*self.entries[:count], *self.latest, *proposed]

    def find_breakages(self, get_status: Callable[[IndexEntry], str]) -> list[tuple[str, Breakage]]:
        """Return the ID and the breakage of each failed run among the latest."""
        found = ((entry.run.id, find_breakage(entry, self._branch_runs, get_status)) for entry in self.latest)
        return [(run, breakage) for run, breakage in found if breakage]

    def summarize(self, rows: dict[str, RunRow], count: int) -> RepositorySummary:
        workflow, durations = self.measure_durations()
        savings = self._list_savings()
        return RepositorySummary(
            repository=self.name,
            is_recorded=self.view is not None,
            problems=self.problems,
            default_branch=self.branch,
            status=self.latest[0].status if self.latest else None,
            latest=tuple(rows[entry.run.id] for entry in self.latest),
            pull_requests=tuple(
                PullRequestRow(number, rows[entries[0].run.id] if entries else None)
                for number, entries in islice(self.pull_requests.items(), count)
            ),
            open_pull_requests=len(self.pull_requests),
            recent=tuple(rows[entry.run.id] for entry in self.entries[:count]),
            trend_workflow=workflow,
            durations=durations,
            reuse_saved_s=sum(saved for saved, _ in savings),
            reuse_missed_s=sum(missed for _, missed in savings),
        )

    def _list_savings(self) -> list[tuple[float, float]]:
        """Measure the recent runs that repeat a tree. No others can save anything, so they stay unloaded."""
        seen, since_ms, repeats = set[tuple[str, str]](), unix_ms() - SAVINGS_PERIOD_MS, list[IndexEntry]()
        for entry in reversed(self.entries):
            is_finished = entry.status not in ("queued", "running")
            if (entry.origin.tree, entry.file) in seen and is_finished and entry.origin.submitted_ms >= since_ms:
                entry.savings = entry.savings or measure_savings(entry.run, self._runs)
                repeats.append(entry)
            if entry.origin.tree:
                seen.add((entry.origin.tree, entry.file))
        return [entry.savings for entry in repeats if entry.savings]

    def measure_durations(self) -> tuple[str, tuple[DurationView, ...]]:
        """Return the workflow that ran most often, and its durations. Reruns are partial, so they are left out."""
        finished = [
            entry for entry in self._history if entry.status in ("success", "failure") and entry.origin.rerun is None
        ]
        if not finished:
            return "", ()
        [(file, _)] = Counter(entry.file for entry in finished).most_common(1)
        durations: list[DurationView] = []
        for entry in islice((entry for entry in finished if entry.file == file), DURATIONS_SHOWN):
            if (ended_ms := self._runs.get_ended_ms(entry.run)) is not None:
                entry.duration_s = entry.duration_s or measure_duration_s(entry, self._runs, ended_ms)
                durations.append(DurationView(entry.run.id, entry.status, entry.duration_s))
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
