"""A sorted index of all runs and their filter fields, so that listing stays fast with tens of thousands of runs."""

from bisect import bisect_left, insort
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

import trio

from coterie.cluster.overview.commits import AboutCommit
from coterie.cluster.overview.views import RunRow
from coterie.system.changes import Changes, Watcher
from coterie_protocols.clock.ops import RunId
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import NotFound
from coterie_protocols.replica.queries.runs import RunQueries
from coterie_protocols.scheduling.run import Run, RunStatus
from coterie_protocols.scheduling.workers import is_for_workers

NAMES_MAX: Final = 100
"""The maximum number of workflows, branches and tags to offer as filters, taken from the newest runs."""
HEARD_MAX: Final = 10_000
AT_A_TIME: Final = 50
"""The number of runs to index (in a few milliseconds) before yielding to other tasks."""
BRANCHES: Final = "refs/heads/"
TAGS: Final = "refs/tags/"

Place = tuple[int, RunId]
"""Orders runs by submission time, then by ID."""


class RunFilter(NamedTuple):
    """The filters for a run list. An empty string matches everything. `workflow` and `text` are case-insensitive.

    `text` matches a substring of any name, the run ID, the commit's SHA or title, or the submitter's name.
    """

    status: str = ""
    workflow: str = ""
    branch: str = ""
    tag: str = ""
    text: str = ""


class Names(NamedTuple):
    """The values that a run list can be filtered by."""

    workflows: tuple[str, ...]
    branches: tuple[str, ...]
    tags: tuple[str, ...]


@dataclass(slots=True)
class Listed:
    """A run and its searchable fields."""

    run: Run
    status: RunStatus
    workflow: str
    branch: str
    tag: str
    words: str = field(repr=False)
    """The case-folded names that the `text` filter searches."""
    plan: Cid | None = None
    commit: AboutCommit | None = None
    row: RunRow | None = None
    """The cached row of a finished run."""

    def is_wanted(self, filter_: RunFilter) -> bool:
        """Return whether the run matches all filters other than `text`."""
        return (
            filter_.status in ("", self.status)
            and filter_.branch in ("", self.branch)
            and filter_.tag in ("", self.tag)
            and (not filter_.workflow or filter_.workflow.casefold() == self.workflow.casefold())
        )


class RunIndex:
    """Indexes the runs in `queries`. It subscribes to `changes` on the first refresh and applies them lazily."""

    def __init__(self, queries: RunQueries, changes: Changes[RunId | None]) -> None:
        self._queries = queries
        self._changes = changes
        self._heard = _LatestChanges()
        self._epoch: object = None
        self._runs = _Runs([], {})
        self._names: Names | None = None
        self.version = 0
        """Incremented by each refresh that sees any change, even one that is unrelated to runs."""
        self._turn = trio.Lock()

    async def refresh(self) -> None:
        """Apply the pending changes. The first call, and any call after a membership change, rebuilds the index."""
        async with self._turn:
            self._changes.watchers.add(self._heard)
            changes, missed = self._heard.take_all()
            self.version += bool(changes or missed)
            changed, runs = [run_id for run_id in changes if run_id is not None], self._runs
            if missed or self._epoch is not self._queries.epoch:
                self._epoch = self._queries.epoch
                changed, runs = [run.id for run in self._queries.all], _Runs([], {})
            for number, run in enumerate(changed):
                self._take(run, runs)
                if number % AT_A_TIME == AT_A_TIME - 1:
                    await trio.lowlevel.checkpoint()
            self._runs = runs

    def listed(self, run: str) -> Listed:
        """Return the entry for a full run ID. Raise NotFound if there is none."""
        if (entry := self._runs.listed.get(RunId(run))) is None:
            raise NotFound(f"run {run!r} is not in the run list", "see: coterie workflow list")
        return entry

    def newest(self, before: str = "") -> Iterator[Listed]:
        """Iterate over the runs, newest first, optionally only those older than `before`. May raise NotFound."""
        order, entries = self._runs
        end = bisect_left(order, _place(self.listed(before).run)) if before else len(order)
        snapshot = [entries[id_] for _, id_ in order[:end]]  # Copy, because the index may change during iteration.
        return reversed(snapshot)

    def names(self) -> Names:
        """Return the workflows, branches and tags of the newest runs."""
        if self._names is None:
            options: tuple[dict[str, None], ...] = ({}, {}, {})
            for entry in self.newest():
                for names, name in zip(options, (entry.workflow, entry.branch, entry.tag), strict=True):
                    if name and len(names) < NAMES_MAX:
                        names[name] = None
            self._names = Names(*[tuple(sorted(names, key=str.casefold)) for names in options])
        return self._names

    def _take(self, id_: RunId, runs: "_Runs") -> None:
        run, entry = self._queries.get(id_), runs.listed.get(id_)
        if run is None or is_for_workers(run):
            if entry is not None:  # The run has been pruned.
                del runs.listed[id_], runs.order[bisect_left(runs.order, _place(entry.run))]
                self._names = None
        elif entry is None:
            insort(runs.order, _place(run))
            self._names = None
            runs.listed[id_] = _listed(run, self._queries.status(run))
        else:
            # Replace the entry, so that a row that is still being built is cached on the stale entry.
            runs.listed[id_] = replace(entry, status=self._queries.status(run), row=None)


class _Runs(NamedTuple):
    order: list[Place]
    listed: dict[RunId, Listed]


class _LatestChanges(Watcher[RunId | None]):
    """Buffers a bounded number of changes and only flags an overflow, since the index may go unused for months."""

    has_missed = True

    def tell(self, changes: Iterable[RunId | None]) -> None:
        """Buffer the changes, or discard the buffer if it overflows."""
        super().tell(changes)
        if len(self.pending) > HEARD_MAX:
            self.pending.clear()
            self.has_missed = True

    def take_all(self) -> tuple[list[RunId | None], bool]:
        """Return the changes since the last call, and whether any were discarded."""
        missed, self.has_missed = self.has_missed, False
        return self.take(len(self.pending)), missed


def _place(run: Run) -> Place:
    assert run.origin is not None, "only submitted runs are listed"
    return run.origin.submitted_ms, run.id


def _listed(run: Run, status: RunStatus) -> Listed:
    """Build an index entry from the run's origin, without loading its records."""
    assert run.origin is not None, "only submitted runs are listed"
    origin, ref = run.origin, run.origin.ref
    trigger_key = "" if origin.occasion is None else origin.occasion.key
    return Listed(
        run,
        status,
        origin.workflow,
        ref.removeprefix(BRANCHES) if ref.startswith(BRANCHES) else "",
        ref.removeprefix(TAGS) if ref.startswith(TAGS) else "",
        " ".join((run.id, origin.workflow, origin.event, ref, trigger_key)).casefold(),
    )
