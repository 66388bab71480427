"""Reads part of a job's log: the last lines, the lines before a line number, or the lines that match a search."""

from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from coterie.cli.render.formatting import shorten_run_id
from coterie.cli.render.lists import has_internal_jobs
from coterie.cli.render.log_blocks import split_blocks
from coterie.cli.render.log_text import format_log_line
from coterie.cli.runs.command_logs import LogFilter, WorkLogs
from coterie.cli.runs.targets import find_job
from coterie.client.calls.client import Client
from coterie.features.agents.quoting import format_call, quote_lines, quote_name, take_last_lines
from coterie.formats.documents import RunDocument
from coterie_protocols.errors import NotFound

HIDDEN_LINES_MAX: Final = 200
"""Extra lines to buffer, because some lines are markers that are not displayed."""
_JOB_STATUS_PRIORITY: Final = ("failure", "running", "cancelled", "success")
"""Job statuses in order of preference, for choosing a log when no job is specified."""


def read_log_excerpt(client: Client, run: RunDocument, job: str, lines: int, search: str, before: int) -> str:
    """Return at most `lines` lines from the end of a log. If `before` is set, consider only earlier lines.

    Raise NotFound if the job does not exist or has no log yet.
    """
    if not job and has_internal_jobs(run):
        name = ""
        blocks = _iter_own_messages(client, run)
    else:
        name = find_job(run, job) if job else _choose_default_job(run)
        blocks = (block for _, block in split_blocks(client.log(run["run"], name, None, False)))
    excerpt = _search(blocks, search, before, lines) if search else _tail(blocks, before, lines)
    visible_lines = take_last_lines(
        quote_lines(f"{number}: {text}" if search else text for number, text in excerpt.lines)
    )
    place = f" in job {quote_name(name)}" if name else ""
    source = f"{excerpt.total:,} lines{place} of run {shorten_run_id(run['run'])}"
    if not visible_lines:
        return f"no lines {f'containing {quote_name(search)} ' if search else ''}among the {source}"
    first, last = excerpt.lines[-len(visible_lines)][0], excerpt.lines[-1][0]
    selection = (
        f"{len(visible_lines):,} of {excerpt.matched:,} matches for {quote_name(search)}"
        if search
        else f"lines {first:,} to {last:,}"
    )
    response = [f"{selection} of {source}, quoted:", *visible_lines]
    if excerpt.matched > len(visible_lines) and first > 1:
        search_argument = {"search": search} if search else {}
        earlier = format_call("get_logs", run=shorten_run_id(run["run"]), job=name, **search_argument, before=first)
        response.append(f"next: {earlier} for earlier lines")
    return "\n".join(response)


def _iter_own_messages(client: Client, run: RunDocument) -> Iterator[str]:
    logs = WorkLogs(client, run)
    for machine, log in logs:
        log_filter = LogFilter(run, machine)
        for block in log:
            yield from (f"{label} | {text}" if label else text for label, text in log_filter.select(block))
    yield from logs.list_gaps()


class LogExcerpt(NamedTuple):
    """Numbered lines, the number of lines that matched, and the total number of lines in the log."""

    lines: Sequence[tuple[int, str]]
    matched: int
    total: int


def _tail(blocks: Iterable[str], before: int, limit: int) -> LogExcerpt:
    """Return the last lines. Only the final blocks are split into lines, because a log can be gigabytes long."""
    buffered: deque[tuple[int, str]] = deque()
    total = 0
    for block in blocks:
        if not before or total + 1 < before:
            buffered.append((total + 1, block))
        total += block.count("\n") + 1
        while len(buffered) > 1 and min(total + 1, before or total + 1) - buffered[1][0] >= limit + HIDDEN_LINES_MAX:
            buffered.popleft()
    lines = [
        line
        for first, block in buffered
        for line in _iter_visible_lines(first, block)
        if not before or line[0] < before
    ]
    return LogExcerpt(lines[-limit:], min(total, before - 1) if before else total, total)


def _search(blocks: Iterable[str], search: str, before: int, limit: int) -> LogExcerpt:
    """Return the last lines that contain `search`, ignoring case."""
    matches: deque[tuple[int, str]] = deque(maxlen=limit)
    matched = total = 0
    for block in blocks:
        if (not before or total + 1 < before) and search.casefold() in block.casefold():
            for number, text in _iter_visible_lines(total + 1, block):
                if search.casefold() in text.casefold() and (not before or number < before):
                    matched += 1
                    matches.append((number, text))
        total += block.count("\n") + 1
    return LogExcerpt(list(matches), matched, total)


def _iter_visible_lines(first: int, block: str) -> Iterator[tuple[int, str]]:
    for number, line in enumerate(block.split("\n"), first):
        if (text := format_log_line(line)) is not None:
            yield number, text


def _choose_default_job(run: RunDocument) -> str:
    """Choose the first failed job, otherwise a running job, otherwise any job with a log."""
    started = [job for job in run["jobs"] if job["status"] in _JOB_STATUS_PRIORITY]
    if not started:
        raise NotFound(
            "no job in this run has started", f"see why: {format_call('explain_run', run=shorten_run_id(run['run']))}"
        )
    return str(min(started, key=lambda job: _JOB_STATUS_PRIORITY.index(job["status"]))["id"])
