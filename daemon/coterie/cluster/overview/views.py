"""The answers, as plain data: field by field the JSON of the API. Times are RFC 3339 UTC with milliseconds."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Literal

from coterie.cluster.views import JobStatus, MemberView, ObstacleView
from coterie_protocols.scheduling.run import RunStatus


@dataclass(frozen=True, slots=True)
class FailureView:
    """The first failure of a run. `line` belongs to `file`, a file of the source; `log_line` to the job's log.

    What is not known, or not at hand on this machine, is empty or None.
    """

    job: str
    step: str
    message: str
    file: str
    line: int | None
    log_line: int | None


@dataclass(frozen=True, slots=True)
class RunRow:
    """A run on one line of a list. `jobs` counts them by their status; `why` says what a run waits for.

    `submitter` is the name of the machine; `commit` and `title` are empty where this machine does not know them.
    """

    run: str
    workflow: str
    status: RunStatus
    event: str
    branch: str
    tag: str
    commit: str
    title: str
    submitter: str
    submitted_at: str
    ended_at: str | None
    jobs: Mapping[str, int]
    failure: FailureView | None
    why: str | None
    schema: Literal["coterie.run-row/1"] = "coterie.run-row/1"


@dataclass(frozen=True, slots=True)
class RunRowsView:
    """A part of the list, the newest first. `next` is what `before` has to be for more.

    `workflows`, `branches` and `tags` have what the newest runs can be narrowed down to. For `again_s` see NowView.
    """

    rows: tuple[RunRow, ...]
    next: str | None
    workflows: tuple[str, ...]
    branches: tuple[str, ...]
    tags: tuple[str, ...]
    again_s: float | None = None
    schema: Literal["coterie.run-rows/1"] = "coterie.run-rows/1"


@dataclass(frozen=True, slots=True)
class JobRow:
    """A job that runs or waits. `machine` is the name of the `peer` that runs it, `asks` whether it is this machine
    that may approve it."""

    run: str
    workflow: str
    job: str
    status: JobStatus
    peer: str | None
    machine: str
    started_at: str | None
    submitted_at: str
    step: str | None
    why: str
    asks: bool


@dataclass(frozen=True, slots=True)
class NowView:
    """The coterie as it is now. The lists are cut; `totals` has how many there are of each, and of the machines without
    jobs those that are `free`, `draining` or `away`.

    `failed` has the runs that failed last, less those whose workflow has succeeded since on the same branch. With
    `again_s` more may be known of them after so many seconds, though nothing changes.
    """

    machines: tuple[MemberView, ...]
    running: tuple[JobRow, ...]
    failed: tuple[RunRow, ...]
    waiting: tuple[JobRow, ...]
    totals: Mapping[str, int]
    again_s: float | None = None
    schema: Literal["coterie.now/1"] = "coterie.now/1"


@dataclass(frozen=True, slots=True)
class WaitingView:
    """A job that waits: why, and what stands in the way on the machines that take jobs."""

    job: str
    status: JobStatus
    why: str
    machines: tuple[ObstacleView, ...]


@dataclass(frozen=True, slots=True)
class ExplainView:
    """The reasons why the jobs of a run wait, the first hundred of them."""

    run: str
    jobs: tuple[WaitingView, ...]
    schema: Literal["coterie.explain/1"] = "coterie.explain/1"


@dataclass(frozen=True, slots=True)
class LogLinesView:
    """Lines of a log, each with its time; the first has the number `first`, which stays its own for ever.

    `complete` says that there will be no more than `total`. Each of the `groups` has its `name`, `from` and `to`; for
    a step also its number (`step`) and `status`. Where a machine ran all jobs of a run in one log, the lines of this
    one begin with `prefix`, after their time.
    """

    first: int
    total: int
    complete: bool
    lines: tuple[str, ...]
    groups: tuple[Mapping[str, str | int | None], ...]
    prefix: str = ""
    schema: Literal["coterie.log-lines/1"] = "coterie.log-lines/1"


@dataclass(frozen=True, slots=True)
class LogMatchesView:
    """The numbers of lines that contain a text; with `more` there are others after the last."""

    matches: tuple[int, ...]
    more: bool
    schema: Literal["coterie.log-matches/1"] = "coterie.log-matches/1"
