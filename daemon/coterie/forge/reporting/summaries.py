"""The Markdown summary of a run, for commit comments and check runs."""

import re
from collections.abc import Iterable, Sequence
from typing import Final
from urllib.parse import quote

from coterie.cluster.views import RUN_CHARS_SHOWN, JobStepsView, RunView
from coterie.forge.hosts import Host
from coterie.forge.reporting.commit_runs import Commit
from coterie.formats.failure_summary import explain_failed_tests
from coterie.formats.lines import strip_control_characters
from coterie_protocols.scheduling.tasks.step_records import Annotation

MARKDOWN_BYTES_MAX: Final = 60_000
"""GitHub allows 65,535."""
ANNOTATIONS_SHOWN_MAX: Final = 50
TESTS_SHOWN_MAX: Final = 20


def collect_annotations(run: RunView, steps: Iterable[JobStepsView]) -> tuple[Annotation, ...]:
    """Return the annotations of all steps, the most severe first. Within a level, those of cancelled jobs are last."""
    cancelled = {job.id for job in run.jobs if job.status == "cancelled"}
    jobs = sorted(steps, key=lambda job: job.id in cancelled)
    annotations = (annotation for job in jobs for step in job.steps for annotation in step.annotations)
    return tuple(sorted(annotations, key=lambda item: ("error", "warning", "notice").index(item.level)))


def format_summary(
    run: RunView, steps: Sequence[JobStepsView], commit: Commit, host: Host, *, quotes_output: bool = False
) -> str:
    """Return a Markdown table of the jobs, and their linked annotations. With `quotes_output`, failed tests lead."""
    rows = [f"| {_format_cell(job.id)} | {job.status} | {_format_cell(job.reason)} |" for job in run.jobs]
    lines = ["| job | result | reason |", "|---|---|---|", *rows, ""]
    failed = [(job.id, test) for job in steps if job.tests for test in job.tests.failures][:TESTS_SHOWN_MAX]
    if quotes_output and (tests := "\n".join(f"{job}: {explain_failed_tests(1, test)}" for job, test in failed)):
        lines[:0] = [*_format_code_block(tests), ""]
    annotations = collect_annotations(run, steps)
    if (omitted := len(annotations) - ANNOTATIONS_SHOWN_MAX) > 0:  # before the list, which may be truncated
        lines += [f"The {ANNOTATIONS_SHOWN_MAX} most severe annotations follow. The run page has {omitted} more.", ""]
    for annotation in annotations[:ANNOTATIONS_SHOWN_MAX]:
        location = _format_location(annotation, commit, host) if annotation.file else ""
        title = f" {_format_code(annotation.title)}" if annotation.title.strip() else ""
        lines += [f"**{annotation.level}**{location}{title}", "", *_format_code_block(annotation.message), ""]
    lines.append(f"Full log: `coterie logs {run.run[:RUN_CHARS_SHOWN]}`")
    return _truncate("\n".join(lines))


def _format_location(annotation: Annotation, commit: Commit, host: Host) -> str:
    """Return a Markdown link to the annotated line in this commit."""
    line = f"#L{annotation.line}" if annotation.line else ""
    url = f"{host.web}/{commit.repository}/{host.dialect.file_route}/{commit.sha}/{quote(annotation.file)}{line}"
    return f" [{_format_code(annotation.file)}{f':{annotation.line}' if annotation.line else ''}]({url})"


def _format_cell(text: str) -> str:
    return _format_code(text).replace("|", "\\|")


def _format_code(text: str) -> str:
    """Format text as inline code, so that it is not interpreted as markup or @mentions."""
    text = strip_control_characters(text)
    return f"`{' '.join(text.replace('`', chr(39)).split())}`" if text.strip() else ""


def truncate_to_bytes(text: str, bytes_max: int) -> str:
    return text.encode(errors="replace")[:bytes_max].decode(errors="ignore")


def _truncate(text: str) -> str:
    if (kept := truncate_to_bytes(text, MARKDOWN_BYTES_MAX)) == text:
        return text
    return f"{kept.rpartition(chr(10))[0]}\n```\n… truncated; see the log"


def _format_code_block(text: str) -> list[str]:
    text = strip_control_characters(text)
    fence = "`" * (max([2, *map(len, re.findall("`+", text))]) + 1)
    return [fence, *text.splitlines(), fence]
