"""The messages: as a document for programs, and as the text that people read."""

import json
from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass, field
from typing import Final, Literal

from coterie.monitoring.notifications.result_changes import Result

CHANGES_MAX: Final = 10
"""The changes in one message; of more the newest are told, and the number of the others."""
JOBS_MAX: Final = 3
"""Failed jobs of a run that are explained."""
HOUR_MAX: Final = 20
"""Messages to one target in an hour; what comes then waits, and is joined."""


@dataclass(frozen=True, slots=True)
class FailedJob:
    """A job that failed: its first failed step, and the error that it pointed out, or else its last lines."""

    job: str
    machine: str
    step: str
    reason: str
    file: str
    line: int | None
    lines: tuple[str, ...]
    command: str


@dataclass(frozen=True, slots=True)
class ToldChange:
    """A workflow that failed or is fixed. `title` is that of the run, `workflow` the path of the file."""

    result: Result
    title: str
    workflow: str
    repository: str
    ref: str
    event: str
    run: str
    ended_at: str | None
    command: str
    jobs: tuple[FailedJob, ...] = ()
    jobs_left_out: int = 0

    @property
    def heading(self) -> str:
        """The change in one line."""
        branch = self.ref.removeprefix("refs/heads/").removeprefix("refs/tags/")
        return f"{self.title} {'failed' if self.result == 'failed' else 'is fixed'}{f' on {branch}' if branch else ''}"


@dataclass(frozen=True, slots=True)
class Notification:
    """One message. `id` is the same if another machine sends the same once more.

    `changes_left_out` counts what `CHANGES_MAX` cut off; `waited_s` is how long `HOUR_MAX` held the message back.
    """

    id: str
    kind: Literal["changes", "test"]
    coterie: str
    machine: str
    title: str
    message: str
    changes: tuple[ToldChange, ...] = ()
    changes_left_out: int = 0
    waited_s: int = 0
    schema: Literal["coterie.notification/1"] = field(default="coterie.notification/1")

    @property
    def is_bad_news(self) -> bool:
        """Did anything fail?"""
        return any(change.result == "failed" for change in self.changes)

    def as_json(self) -> bytes:
        """The document that webhooks get."""
        return json.dumps(asdict(self), ensure_ascii=False).encode("utf-8", "replace")


def about_changes(
    id_: str, coterie: str, machine: str, changes: Sequence[ToldChange], left_out: int, waited_s: int
) -> Notification:
    """The message about some changes, the last of them first."""
    is_one = len(changes) == 1 and not left_out
    lines = [line for change in changes for line in (*_lines_of(change, with_heading=not is_one), "")]
    if left_out:
        lines += [f"{left_out} earlier ones are left out, since a message has {CHANGES_MAX} at most: coterie list"]
    if waited_s:
        lines += [f"This waited for {waited_s // 60} min, since there are {HOUR_MAX} messages an hour at most."]
    lines += [f"from {machine} of the coterie {coterie}"]
    title = changes[0].heading if is_one else _counted(changes, left_out)
    told = tuple(changes)
    return Notification(id_, "changes", coterie, machine, title, "\n".join(lines), told, left_out, waited_s)


def trial(id_: str, coterie: str, machine: str) -> Notification:
    """The message by which `coterie notify test` tries a target."""
    told = f"{machine} of the coterie {coterie} will write here when a workflow fails, and when it is fixed."
    return Notification(id_, "test", coterie, machine, "Notifications work", told)


def _counted(changes: Sequence[ToldChange], left_out: int) -> str:
    failed = sum(change.result == "failed" for change in changes)
    fixed = len(changes) - failed
    told = (
        f"{failed} workflow{'s' * (failed != 1)} failed" if failed else "",
        f"{fixed} {'is' if fixed == 1 else 'are'} fixed" if fixed else "",
        f"{left_out} more changed" if left_out else "",
    )
    return ", ".join(filter(None, told))


def _lines_of(change: ToldChange, *, with_heading: bool) -> Iterator[str]:
    where = ", ".join(filter(None, (change.workflow, change.event, change.repository)))
    yield f"{change.heading} ({where})" if with_heading else where
    for job in change.jobs:
        step = f", step {job.step}" if job.step else ""
        machine = f", on {job.machine}" if job.machine else ""
        place = f"{job.file}{f':{job.line}' if job.line else ''}: " if job.file else ""
        yield f"job {job.job}{step}{machine}: {place}{job.reason}"
        yield from (f"| {line}" for line in job.lines)
        yield f"see: {job.command}"
    if change.jobs_left_out:
        yield f"{change.jobs_left_out} more jobs failed: {change.command}"
