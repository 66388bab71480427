"""A sorted index of all runs and their filter fields, so that listing stays fast with tens of thousands of runs."""

import re
from bisect import bisect_left, insort
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

import trio

from coterie.cluster.diagnosis.run_results import get_reported_status
from coterie.cluster.overview.commits import CommitInfo
from coterie.cluster.overview.views import RunRow
from coterie.cluster.views import RUN_CHARS_SHOWN
from coterie.formats.short_names import matches_path, matches_status, matches_tail
from coterie.system.changes import ChangeNotifier, Watcher
from coterie_protocols.clock.ops import RunId
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import NotFound
from coterie_protocols.replica.queries.runs import RunQueries
from coterie_protocols.scheduling.claims.workers import is_for_workers
from coterie_protocols.scheduling.runs.run import Run, RunStatus
from coterie_protocols.scheduling.runs.run_numbers import get_first_run
from coterie_protocols.scheduling.runs.run_summary import Conclusion, RunOrigin

NAMES_MAX: Final = 100
"""The maximum number of workflows, branches and tags to offer as filters, taken from the newest runs."""
PENDING_CHANGES_MAX: Final = 10_000
RUNS_PER_CHECKPOINT: Final = 50
"""The number of runs to index (in a few milliseconds) before yielding to other tasks."""
BRANCH_PREFIX: Final = "refs/heads/"
TAG_PREFIX: Final = "refs/tags/"
_PULL_REQUEST_REF: Final = re.compile(r"refs/pull/([0-9]{1,16})/merge")

SortKey = tuple[int, RunId]
"""Orders runs by submission time, then by ID."""

_VISIBLE_RUNS: Final = ContextVar[Callable[[Run], bool] | None]("visible_runs", default=None)


@contextmanager
def restrict_runs(is_visible: Callable[[Run], bool]) -> Generator[None]:
    """Make every index behave, for this task and its children, as if only the visible runs existed.

    This scopes all queries that are built on an index, so they must not cache results that combine several runs.
    """
    token = _VISIBLE_RUNS.set(is_visible)
    try:
        yield
    finally:
        _VISIBLE_RUNS.reset(token)


def _is_visible(run: Run) -> bool:
    return (is_visible := _VISIBLE_RUNS.get()) is None or is_visible(run)


def parse_pull_request(ref: str) -> int:
    """Return the number of the pull request whose merge commit has this ref, or 0."""
    match = _PULL_REQUEST_REF.fullmatch(ref)
    return int(match[1]) if match else 0


class RunFilter(NamedTuple):
    """The filters for a run list. An empty string matches everything. `workflow` and `text` are case-insensitive.

    `text` matches a substring of any name, the run ID, the commit's SHA or title, or the submitter's name.
    """

    status: str = ""
    workflow: str = ""
    branch: str = ""
    tag: str = ""
    text: str = ""
    repository: str = ""
    """A repository's name or, if no run has that name, its last components."""
    ref: str = ""
    """A tag, a branch, or the source branch of a pull request."""
    event: str = ""
    actor: str = ""
    commit: str = ""
    """A prefix of the SHA of the commit that ran or that was pushed."""
    since_ms: int | None = None
    until_ms: int | None = None
    latest_attempts: bool = False
    """Whether to omit the attempts that a rerun has followed, unless `text` is their ID."""
    number: int | None = None
    """`github.run_number`."""


class FilterOptions(NamedTuple):
    """The values that a run list can be filtered by."""

    workflows: tuple[str, ...]
    branches: tuple[str, ...]
    tags: tuple[str, ...]
    repositories: tuple[str, ...]


@dataclass(slots=True)
class IndexEntry:
    """A run and its searchable fields."""

    run: Run
    status: RunStatus
    repository: str
    """The repository's current name. `origin.file` has the one under which the run started."""
    workflow: str
    branch: str
    tag: str
    search_text: str = field(repr=False)
    """The case-folded names that the `text` filter searches."""
    plan: Cid | None = None
    commit: CommitInfo | None = None
    row: RunRow | None = None
    """The cached row of a finished run."""
    reported_status: Conclusion | None = None
    """The cached status of a cancelled run, or `failure` if one of its jobs timed out."""
    has_environment: bool | None = None
    """Whether any job of the run has an environment, once a query has needed to know."""

    savings: tuple[float, float] | None = None
    """The cached result of `measure_savings` for a finished run."""
    duration_s: float | None = None
    """The cached result of `measure_duration_s`."""
    fetch_plan_at: float = float("-inf")
    """The earliest time at which to ask other members for the plan again."""

    @property
    def origin(self) -> RunOrigin:
        assert self.run.origin is not None, "only submitted runs are listed"
        return self.run.origin

    @property
    def file(self) -> str:
        return self.origin.file[1]

    @property
    def workflow_key(self) -> str:
        """What identifies the workflow in its repository. The oldest runs did not record their file."""
        return self.file or self.workflow

    @property
    def pull_request(self) -> int:
        return parse_pull_request(self.origin.ref)

    def needs_commit(self, filter_: RunFilter) -> bool:
        """Return whether the filter depends on the run's plan."""
        return filter_.number is not None or bool(
            filter_.actor or filter_.commit or (filter_.ref and self.pull_request)
        )

    def needs_results(self, filter_: RunFilter) -> bool:
        """Return whether the filter depends on the results of the run's jobs: a timeout, or only skipped jobs."""
        return (filter_.status, self.status) in (("failure", "cancelled"), ("skipped", "success"))

    def matches_commit(self, filter_: RunFilter, commit: CommitInfo) -> bool:
        """Return whether the run matches the filters that depend on its plan."""
        return (
            filter_.actor.casefold() in ("", commit.actor.casefold(), commit.author.casefold())
            and any(sha.startswith(filter_.commit.lower()) for sha in (commit.sha, commit.head))
            and filter_.ref in ("", self.branch, self.tag, commit.head_branch)
            and filter_.number in (None, commit.run_number)
        )

    def matches(self, filter_: RunFilter) -> bool:
        """Return whether the run matches all filters, except for `text` and those that depend on its plan.

        A cancelled run may match `failure`, and a successful one `skipped`. `RunIndex.get_reported_status` decides.
        """
        origin = self.origin
        return (
            (matches_status(filter_.status, self.status) or self.needs_results(filter_))
            and (filter_.ref in ("", self.branch, self.tag) or self.pull_request > 0)
            and filter_.event.lower() in ("", origin.event)
            and self._matches_repository(filter_.repository)
            and (filter_.since_ms is None or origin.submitted_ms >= filter_.since_ms)
            and (filter_.until_ms is None or origin.submitted_ms < filter_.until_ms)
            and filter_.branch in ("", self.branch)
            and filter_.tag in ("", self.tag)
            and (
                filter_.workflow.casefold() in ("", self.workflow.casefold())
                or matches_path(filter_.workflow, f"{self.repository}:{self.file}")
            )
        )

    def _matches_repository(self, name: str) -> bool:
        """A clone's origin can still have the former name."""
        return not name or matches_tail(name, self.repository) or matches_tail(name, self.origin.file[0])


class RunIndex:
    """Indexes the runs in `queries`. The index subscribes to `changes` on the first refresh and applies them lazily."""

    def __init__(
        self,
        queries: RunQueries,
        changes: ChangeNotifier[RunId | None],
        map_names: Callable[[], Mapping[str, str]] = dict,
    ) -> None:
        self._map_names = map_names
        self._names: Mapping[str, str] = {}
        """The current names of repositories, by ID."""
        self._queries = queries
        self._changes = changes
        self._watcher = _LatestChanges()
        self._epoch: object = None
        self._runs = _IndexData([], {})
        self._filter_options: FilterOptions | None = None
        self.version = 0
        """Incremented by each refresh that sees any change, even one that is unrelated to runs."""
        self._lock = trio.Lock()

    async def refresh(self) -> None:
        """Apply the pending changes. The first call, and a change of members or names, rebuilds the index."""
        async with self._lock:
            self._changes.watchers.add(self._watcher)
            changes, missed = self._watcher.take_all()
            self.version += bool(changes or missed)
            changed, runs = [run_id for run_id in changes if run_id is not None], self._runs
            names = self._map_names() if missed or None in changes else self._names
            if missed or self._epoch is not self._queries.epoch or names != self._names:
                self._names = names
                self._epoch = self._queries.epoch
                changed, runs = [run.id for run in self._queries.all], _IndexData([], {})
            for number, run in enumerate(changed):
                self._update_entry(run, runs)
                if number % RUNS_PER_CHECKPOINT == RUNS_PER_CHECKPOINT - 1:
                    await trio.lowlevel.cancel_shielded_checkpoint()  # a cancellation would lose the changes
            self._runs = runs

    def get_entry(self, run: str) -> IndexEntry:
        """Return the entry for a full run ID. Raise NotFound if there is none."""
        if (entry := self._runs.entries.get(RunId(run))) is None or not _is_visible(entry.run):
            raise NotFound(f"run {run!r} is not in the run list", "see: coterie list")
        return entry

    def get_reported_status(self, entry: IndexEntry) -> Conclusion:
        """Return the conclusion of a run, with a timeout as a failure. This may load the records of the run."""
        if entry.status in ("cancelled", "success") and entry.reported_status is None:
            entry.reported_status = get_reported_status(entry.run, self._queries)
        return entry.reported_status or entry.status

    def iter_newest(self, before: str = "") -> Iterator[IndexEntry]:
        """Iterate over the runs, newest first, optionally only those older than `before`. May raise NotFound."""
        order, entries = self._runs
        end = bisect_left(order, _get_sort_key(self.get_entry(before).run)) if before else len(order)
        snapshot = [entries[id_] for _, id_ in order[:end]]  # Copy, because the index may change during iteration.
        return (
            entry for entry in reversed(snapshot) if _is_visible(entry.run) and not self._queries.is_replaced(entry.run)
        )

    def iter_matches(self, filter_: RunFilter, before: str) -> Iterator[IndexEntry]:
        """Like `iter_newest`, but only the runs for which `IndexEntry.matches` holds. A full repository name wins."""
        entries, name = self.iter_newest(before), filter_.repository.lower()
        if name and any(entry.repository == name and _is_visible(entry.run) for entry in self._runs.entries.values()):
            entries = (entry for entry in entries if entry.repository == name)
        if filter_.latest_attempts:
            reruns = ((rerun.attempt, entry.run) for entry in self.iter_newest() if (rerun := entry.origin.rerun))
            latest = {self._identify(run): run.id for _, run in sorted(reruns, key=lambda item: (item[0], item[1].id))}
            entries = (
                entry
                for entry in entries
                if latest.get(self._identify(entry.run)) in (None, entry.run.id)
                or filter_.text in (entry.run.id, entry.run.id[:RUN_CHARS_SHOWN])
            )
        return (entry for entry in entries if entry.matches(filter_))

    def _identify(self, run: Run) -> tuple[object, ...]:
        """Return what the attempts of a run share. A debug rerun is not a result, so it never hides one."""
        assert run.origin is not None, "only submitted runs are listed"
        return get_first_run(self._queries.get_original(run)), run.origin.file, run.origin.is_trial

    def get_filter_options(self) -> FilterOptions:
        """Return the workflows, branches, tags and repositories of the newest runs."""
        if _VISIBLE_RUNS.get() is not None:
            return self._collect_filter_options()
        self._filter_options = self._filter_options or self._collect_filter_options()
        return self._filter_options

    def _collect_filter_options(self) -> FilterOptions:
        options: tuple[dict[str, None], ...] = ({}, {}, {}, {})
        for entry in self.iter_newest():
            for names, name in zip(options, (entry.workflow, entry.branch, entry.tag, entry.repository), strict=True):
                if name and len(names) < NAMES_MAX:
                    names[name] = None
        return FilterOptions(*[tuple(sorted(names, key=str.casefold)) for names in options])

    def _update_entry(self, id_: RunId, runs: "_IndexData") -> None:
        run, entry = self._queries.get(id_), runs.entries.get(id_)
        if run is None or is_for_workers(run):
            if entry is not None:  # The run has been pruned.
                del runs.entries[id_], runs.order[bisect_left(runs.order, _get_sort_key(entry.run))]
                self._filter_options = None
        elif entry is None:
            insort(runs.order, _get_sort_key(run))
            self._filter_options = None
            runs.entries[id_] = _build_entry(run, self._queries.get_status(run), self._names)
        else:
            # Replace the entry, so that a row that is still being built is cached on the stale entry.
            runs.entries[id_] = replace(
                entry,
                status=self._queries.get_status(run),
                row=None,
                reported_status=None,
                has_environment=None,
                duration_s=None,
            )


class _IndexData(NamedTuple):
    order: list[SortKey]
    entries: dict[RunId, IndexEntry]


class _LatestChanges(Watcher[RunId | None]):
    """Buffers a bounded number of changes, since the index may go unused for months. An overflow sets `has_missed`."""

    has_missed = True

    def notify(self, changes: Iterable[RunId | None]) -> None:
        """Buffer the changes, or discard the buffer if it overflows."""
        super().notify(changes)
        if len(self.pending) > PENDING_CHANGES_MAX:
            self.pending.clear()
            self.has_missed = True

    def take_all(self) -> tuple[list[RunId | None], bool]:
        """Return the changes since the last call, and whether any were discarded."""
        missed, self.has_missed = self.has_missed, False
        return self.take(len(self.pending)), missed


def _get_sort_key(run: Run) -> SortKey:
    assert run.origin is not None, "only submitted runs are listed"
    return run.origin.submitted_ms, run.id


def _build_entry(run: Run, status: RunStatus, names: Mapping[str, str]) -> IndexEntry:
    """Build an index entry from the run's origin, without loading its records."""
    assert run.origin is not None, "only submitted runs are listed"
    origin, ref = run.origin, run.origin.ref
    trigger_key = "" if origin.trigger_key is None else origin.trigger_key.key
    repository = names.get(origin.repository_id, origin.file[0])
    return IndexEntry(
        run,
        status,
        repository,
        origin.workflow,
        ref.removeprefix(BRANCH_PREFIX) if ref.startswith(BRANCH_PREFIX) else "",
        ref.removeprefix(TAG_PREFIX) if ref.startswith(TAG_PREFIX) else "",
        " ".join((run.id, origin.workflow, origin.event, ref, trigger_key, repository)).casefold(),
    )
