"""Reads part of a job's log: the last lines, the lines before a line number, or the lines that match a search."""

from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from coterie.agents.quoting import call, last_that_fit, named, quoted
from coterie.cli.render.formatting import short_run
from coterie.cli.render.log_blocks import blocks_of
from coterie.cli.render.log_text import readable
from coterie.cli.workflow.targets import find_job
from coterie.client.calls.client import Client
from coterie.formats.documents import RunDocument
from coterie_protocols.errors import NotFound

HIDDEN_MAX: Final = 200
"""Extra lines to buffer, because some lines are markers that are not displayed."""
_WORTH_READING: Final = ("failure", "running", "cancelled", "success")
"""Job statuses in order of preference, for choosing a log when no job is specified."""


def log_part(client: Client, run: RunDocument, job: str, lines: int, search: str, before: int) -> str:
    """Return at most `lines` lines from the end of a log. If `before` is set, consider only earlier lines.

    Raise NotFound if the job does not exist or has no log yet.
    """
    name = find_job(run, job) if job else _job_meant(run)
    blocks = (block for _, block in blocks_of(client.log(run["run"], name, None, False)))
    excerpt = _found(blocks, search, before, lines) if search else _last(blocks, before, lines)
    visible_lines = last_that_fit(quoted(f"{number}: {text}" if search else text for number, text in excerpt.lines))
    source = f"{excerpt.total:,} lines in job {named(name)} of run {short_run(run['run'])}"
    if not visible_lines:
        return f"no lines {f'containing {named(search)} ' if search else ''}among the {source}"
    first, last = excerpt.lines[-len(visible_lines)][0], excerpt.lines[-1][0]
    selection = (
        f"{len(visible_lines):,} of {excerpt.found:,} matches for {named(search)}"
        if search
        else f"lines {first:,} to {last:,}"
    )
    response = [f"{selection} of {source}, quoted:", *visible_lines]
    if excerpt.found > len(visible_lines) and first > 1:
        search_argument = {"search": search} if search else {}
        earlier = call("get_logs", run=short_run(run["run"]), job=name, **search_argument, before=first)
        response.append(f"next: {earlier} for earlier lines")
    return "\n".join(response)


class Part(NamedTuple):
    """Numbered lines, the number of lines that matched, and the total number of lines in the log."""

    lines: Sequence[tuple[int, str]]
    found: int
    total: int


def _last(blocks: Iterable[str], before: int, limit: int) -> Part:
    """Return the last lines. Only the final blocks are split into lines, because a log can be gigabytes long."""
    buffered: deque[tuple[int, str]] = deque()
    total = 0
    for block in blocks:
        if not before or total + 1 < before:
            buffered.append((total + 1, block))
        total += block.count("\n") + 1
        while len(buffered) > 1 and min(total + 1, before or total + 1) - buffered[1][0] >= limit + HIDDEN_MAX:
            buffered.popleft()
    lines = [line for first, block in buffered for line in _readable(first, block) if not before or line[0] < before]
    return Part(lines[-limit:], min(total, before - 1) if before else total, total)


def _found(blocks: Iterable[str], search: str, before: int, limit: int) -> Part:
    """Return the last lines that contain `search`, ignoring case."""
    matches: deque[tuple[int, str]] = deque(maxlen=limit)
    matched = total = 0
    for block in blocks:
        if (not before or total + 1 < before) and search.casefold() in block.casefold():
            for number, text in _readable(total + 1, block):
                if search.casefold() in text.casefold() and (not before or number < before):
                    matched += 1
                    matches.append((number, text))
        total += block.count("\n") + 1
    return Part(list(matches), matched, total)


def _readable(first: int, block: str) -> Iterator[tuple[int, str]]:
    for number, line in enumerate(block.split("\n"), first):
        if (text := readable(line)) is not None:
            yield number, text


def _job_meant(run: RunDocument) -> str:
    """Choose the first failed job, otherwise a running job, otherwise any job with a log."""
    started = [job for job in run["jobs"] if job["status"] in _WORTH_READING]
    if not started:
        raise NotFound("no job in this run has started", f"see why: {call('explain_run', run=short_run(run['run']))}")
    return str(min(started, key=lambda job: _WORTH_READING.index(job["status"]))["id"])
