"""Keeps all runs in their order, with what lists are narrowed down by, so that a list of ten thousand is quick."""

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
"""The workflows, branches and tags that are offered to narrow a list down to, those of the newest runs."""
HEARD_MAX: Final = 10_000
AT_A_TIME: Final = 50
"""Runs that are looked at before others have their turn: a few milliseconds."""
BRANCHES: Final = "refs/heads/"
TAGS: Final = "refs/tags/"

Place = tuple[int, RunId]
"""A run's place in the order: by time, and for one time by id."""


class RunFilter(NamedTuple):
    """The wishes for a list of runs; an empty text is no wish. Names ignore case.

    `text` may be a part of any name, of the id, of the commit's id and title, or of the submitter's name.
    """

    status: str = ""
    workflow: str = ""
    branch: str = ""
    tag: str = ""
    text: str = ""


class Names(NamedTuple):
    """The names that lists can be narrowed down to."""

    workflows: tuple[str, ...]
    branches: tuple[str, ...]
    tags: tuple[str, ...]


@dataclass(slots=True)
class Listed:
    """A run, with what it is found by."""

    run: Run
    status: RunStatus
    workflow: str
    branch: str
    tag: str
    words: str = field(repr=False)
    """The names among which a text is looked for."""
    plan: Cid | None = None
    commit: AboutCommit | None = None
    row: RunRow | None = None
    """The row of a run that has ended."""

    def is_wanted(self, filter_: RunFilter) -> bool:
        """Does it meet all wishes but that for a text?"""
        return (
            filter_.status in ("", self.status)
            and filter_.branch in ("", self.branch)
            and filter_.tag in ("", self.tag)
            and (not filter_.workflow or filter_.workflow.casefold() == self.workflow.casefold())
        )


class RunIndex:
    """The runs of `queries`. It hears of `changes` from the first question on, and looks at them with the next one."""

    def __init__(self, queries: RunQueries, changes: Changes[RunId | None]) -> None:
        self._queries = queries
        self._changes = changes
        self._heard = _LatestChanges()
        self._epoch: object = None
        self._runs = _Runs([], {})
        self._names: Names | None = None
        self.version = 0
        """Another one whenever anything was told of, be it of a run or not."""
        self._turn = trio.Lock()

    async def refresh(self) -> None:
        """Takes in what has changed. The first time, and after the members changed, that is everything."""
        async with self._turn:
            self._changes.watchers.add(self._heard)
            heard, missed = self._heard.take_all()
            self.version += bool(heard or missed)
            changed, runs = [each for each in heard if each is not None], self._runs
            if missed or self._epoch is not self._queries.epoch:
                self._epoch = self._queries.epoch
                changed, runs = [run.id for run in self._queries.all], _Runs([], {})
            for number, run in enumerate(changed):
                self._take(run, runs)
                if number % AT_A_TIME == AT_A_TIME - 1:
                    await trio.lowlevel.checkpoint()
            self._runs = runs

    def listed(self, run: str) -> Listed:
        """Finds a run by its whole id. Raises NotFound."""
        if (found := self._runs.listed.get(RunId(run))) is None:
            raise NotFound(f"no run {run!r} is listed", "see: coterie workflow list")
        return found

    def newest(self, before: str = "") -> Iterator[Listed]:
        """The runs, the newest first; with `before` those that are older than that one. Raises NotFound."""
        order, listed = self._runs
        at = bisect_left(order, _place(self.listed(before).run)) if before else len(order)
        found = [listed[id_] for _, id_ in order[:at]]  # they may be refreshed meanwhile
        return reversed(found)

    def names(self) -> Names:
        """Lists the names that the newest runs can be narrowed down to."""
        if self._names is None:
            found: tuple[dict[str, None], ...] = ({}, {}, {})
            for listed in self.newest():
                for names, name in zip(found, (listed.workflow, listed.branch, listed.tag), strict=True):
                    if name and len(names) < NAMES_MAX:
                        names[name] = None
            self._names = Names(*[tuple(sorted(names, key=str.casefold)) for names in found])
        return self._names

    def _take(self, id_: RunId, runs: "_Runs") -> None:
        run, known = self._queries.get(id_), runs.listed.get(id_)
        if run is None or is_for_workers(run):
            if known is not None:  # it is forgotten
                del runs.listed[id_], runs.order[bisect_left(runs.order, _place(known.run))]
                self._names = None
        elif known is None:
            insort(runs.order, _place(run))
            self._names = None
            runs.listed[id_] = _listed(run, self._queries.status(run))
        else:
            # Another one: whoever makes a row of the one before keeps it there.
            runs.listed[id_] = replace(known, status=self._queries.status(run), row=None)


class _Runs(NamedTuple):
    order: list[Place]
    listed: dict[RunId, Listed]


class _LatestChanges(Watcher[RunId | None]):
    """Remembers some changes; of more it only knows that it missed them: nobody may ask for months."""

    has_missed = True

    def tell(self, changes: Iterable[RunId | None]) -> None:
        """Something happened."""
        super().tell(changes)
        if len(self.pending) > HEARD_MAX:
            self.pending.clear()
            self.has_missed = True

    def take_all(self) -> tuple[list[RunId | None], bool]:
        """The changes since the last time, and whether there were others."""
        missed, self.has_missed = self.has_missed, False
        return self.take(len(self.pending)), missed


def _place(run: Run) -> Place:
    assert run.origin is not None, "only submitted runs are listed"
    return run.origin.submitted_ms, run.id


def _listed(run: Run, status: RunStatus) -> Listed:
    """Lists a run by what is known of it without its records."""
    assert run.origin is not None, "only submitted runs are listed"
    told, ref = run.origin, run.origin.ref
    occasion = "" if told.occasion is None else told.occasion.key
    return Listed(
        run,
        status,
        told.workflow,
        ref.removeprefix(BRANCHES) if ref.startswith(BRANCHES) else "",
        ref.removeprefix(TAGS) if ref.startswith(TAGS) else "",
        " ".join((run.id, told.workflow, told.event, ref, occasion)).casefold(),
    )
