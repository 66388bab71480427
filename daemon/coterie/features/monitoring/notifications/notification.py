"""Notification messages, as a JSON document for webhooks and as text for people."""

import json
from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass, field
from typing import Final, Literal

from coterie.features.monitoring.notifications.alerts import Alert
from coterie.features.monitoring.notifications.result_changes import Result
from coterie.formats.short_names import hide_placeholder

CHANGES_MAX: Final = 10
"""The maximum number of changes per message. If there are more, the newest are listed and the rest are counted."""
JOBS_MAX: Final = 3
"""The maximum number of failed jobs that are described per run."""
HOURLY_MESSAGES_MAX: Final = 20
"""The maximum number of messages per target and hour. Further changes are delayed and merged."""
COMMIT_CHARS_SHOWN: Final = 12
_OUTCOMES: Final = {"failed": "failed", "fixed": "is fixed", "cancelled": "was cancelled", "approval": "needs approval"}


@dataclass(frozen=True, slots=True)
class FailedJob:
    """A failed job and its first failed step, with the step's error message or its last lines of output.

    `job` is its ID, and `name` is what people see. `tests` describes the first of its `failed_tests`.
    """

    job: str
    machine: str
    step: str
    reason: str
    file: str
    line: int | None
    lines: tuple[str, ...]
    command: str
    name: str = ""
    tests: tuple[str, ...] = ()
    failed_tests: int = 0

    @property
    def title(self) -> str:
        return hide_placeholder(self.name or self.job)


@dataclass(frozen=True, slots=True)
class ChangeSummary:
    """A workflow that failed, was fixed or waits for approval, or whose reported run was cancelled after all.

    `title` is the run's title, and `workflow` is the file's path. `url` is the link to the run, if there is one. One of
    the `approvers` must approve `waiting_job`. For a pull request, `commit` is its head, and `author` opened it.
    `jobs_left_out` counts the failed jobs beyond `JOBS_MAX`.
    """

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
    is_provisional: bool = False
    is_revision: bool = False
    """Whether this result replaces an earlier, provisional result of the same run."""
    commit: str = ""
    author: str = ""
    url: str = ""
    waiting_job: str = ""
    approvers: tuple[str, ...] = ()
    waiting_job_name: str = ""
    commit_url: str = ""
    pull_request_url: str = ""
    person: str = ""
    """The login of the person who dispatched or reran the run."""
    pull_request: int = 0
    pull_request_title: str = ""
    is_rollback: bool = False

    @property
    def branch(self) -> str:
        """The name of the branch or tag."""
        return self.ref.removeprefix("refs/heads/").removeprefix("refs/tags/")

    @property
    def context(self) -> str:
        """The workflow file, event, repository, commit and author, as far as they are known."""
        commit = f"commit {self.commit[:COMMIT_CHARS_SHOWN]}" if self.commit else ""
        authored = f"{commit} by {self.author}".strip() if self.author else commit
        started = f"started by {self.person}" if self.person else ""
        return ", ".join(filter(None, (self.workflow, self.event, self.repository, authored, started)))

    @property
    def heading(self) -> str:
        """A one-line description of the change."""
        outcome = "succeeded" if self.is_revision and self.result == "fixed" else _OUTCOMES[self.result]
        label = " (provisional)" if self.is_provisional else ""
        subject = f"Rollback of {self.title}" if self.is_rollback else self.title
        if self.repository:
            subject = f"{'/'.join(self.repository.split('/')[-2:])}: {subject}"
        if self.pull_request:  # its title comes last, because any contributor can choose it
            title = f": {self.pull_request_title}" if self.pull_request_title else ""
            return f"{subject} {outcome} on pull request #{self.pull_request}{label}{title}"
        return f"{subject} {outcome}{f' on {self.branch}' if self.branch else ''}{label}"


@dataclass(frozen=True, slots=True)
class Notification:
    """One message. If another machine sends the same message again, `id` is the same.

    `changes_left_out` counts the changes beyond `CHANGES_MAX`. `waited_s` is how long the hourly limit delayed the
    message.
    """

    id: str
    kind: Literal["changes", "test", "repositories", "machines", "recovered"]
    coterie: str
    machine: str
    title: str
    message: str
    changes: tuple[ChangeSummary, ...] = ()
    changes_left_out: int = 0
    waited_s: int = 0
    schema: Literal["coterie.notification/1"] = field(default="coterie.notification/1")

    @property
    def is_bad_news(self) -> bool:
        """Whether any workflow failed, was cancelled or needs approval, or there is an incident."""
        return self.kind in ("repositories", "machines") or any(change.result != "fixed" for change in self.changes)

    def as_json(self) -> bytes:
        """Return the webhook payload."""
        return json.dumps(asdict(self), ensure_ascii=False).encode("utf-8", "replace")


def build_change_notification(
    id_: str, coterie: str, machine: str, changes: Sequence[ChangeSummary], left_out: int, waited_s: int
) -> Notification:
    """Build the message for `changes`, which are ordered newest first."""
    is_single = len(changes) == 1 and not left_out
    lines = [line for change in changes for line in (*_format_change(change, with_heading=not is_single), "")]
    if left_out:
        lines += [f"{left_out} earlier changes are omitted (at most {CHANGES_MAX} per message); see: coterie list"]
    if waited_s:
        lines += [
            f"This message was delayed by {waited_s // 60} min (at most {HOURLY_MESSAGES_MAX} messages per hour)."
        ]
    lines += [f"sent by {machine} in coterie {coterie}"]
    title = changes[0].heading if is_single else _format_counts(changes, left_out)
    summaries = tuple(changes)
    return Notification(id_, "changes", coterie, machine, title, "\n".join(lines), summaries, left_out, waited_s)


def build_alert_notification(id_: str, coterie: str, machine: str, alert: Alert) -> Notification:
    """Build the message about an incident, or about its end."""
    lines = [*alert.lines, f"sent by {machine} in coterie {coterie}"]
    return Notification(id_, alert.kind, coterie, machine, alert.title, "\n".join(lines))


def build_test_notification(id_: str, coterie: str, machine: str) -> Notification:
    """Build the message that `coterie notify test` sends."""
    message = f"{machine} in coterie {coterie} will notify you here when a workflow fails and when it is fixed."
    return Notification(id_, "test", coterie, machine, "Notifications work", message)


def _format_counts(changes: Sequence[ChangeSummary], left_out: int) -> str:
    failed = sum(change.result == "failed" for change in changes)
    waiting = sum(change.result == "approval" for change in changes)
    cancelled = sum(change.result == "cancelled" for change in changes)
    fixed = len(changes) - failed - waiting - cancelled
    parts = (
        f"{failed} workflow{'s' * (failed != 1)} failed" if failed else "",
        f"{fixed} {'is' if fixed == 1 else 'are'} fixed" if fixed else "",
        f"{cancelled} {'was' if cancelled == 1 else 'were'} cancelled" if cancelled else "",
        f"{waiting} {'job needs' if waiting == 1 else 'jobs need'} approval" if waiting else "",
        f"{left_out} more changed" if left_out else "",
    )
    return ", ".join(filter(None, parts))


def format_error(job: FailedJob) -> str:
    """Return a job's error, preceded by its file and line if they are known."""
    location = f"{job.file}{f':{job.line}' if job.line else ''}: " if job.file else ""
    return location + job.reason


def format_tests(job: FailedJob) -> list[str]:
    """Return a line for each of a job's first failed tests, and one that counts the others."""
    others = job.failed_tests - len(job.tests)
    return [*job.tests, *([f"and {others:,} more failed test{'s' * (others > 1)}"] if others > 0 else [])]


def _format_change(change: ChangeSummary, *, with_heading: bool) -> Iterator[str]:
    yield f"{change.heading} ({change.context})" if with_heading else change.context
    if change.url:
        yield change.url
    if change.waiting_job:
        name = change.waiting_job_name or change.waiting_job
        command = f": {change.command}" if change.command.startswith("coterie approve") else ""
        yield f"job {name} waits for approval by {' or '.join(change.approvers)}{command}"
    if change.is_revision:
        yield "this replaces the provisional result of the same run"
    for job in change.jobs:
        step = f", step {job.step}" if job.step else ""
        machine = f", on {job.machine}" if job.machine else ""
        tests = (
            [f"{job.failed_tests:,} test{'s' * (job.failed_tests > 1)} failed", *format_tests(job)] if job.tests else []
        )
        lines = [*tests, format_error(job), *job.lines]
        yield f"job {job.title}{step}{machine}: {lines[0]}"
        yield from (f"| {line}" for line in lines[1:])
        yield f"see: {job.command}"
    if change.jobs_left_out:
        yield f"{change.jobs_left_out} more jobs failed: {change.command}"
