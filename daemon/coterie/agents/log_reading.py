"""A part of a job's log: its last lines, those before a line, or those that contain a text."""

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
"""The lines among those that are looked at which may be marks that show nothing."""
_WORTH_READING: Final = ("failure", "running", "cancelled", "success")
"""The results of the job whose log is meant where none is named, the best first."""


def log_part(client: Client, run: RunDocument, job: str, lines: int, search: str, before: int) -> str:
    """The last lines of a log, so many at most; with `before` only those above that line.

    Raises NotFound for a job that is not there, or has no log yet.
    """
    name = find_job(run, job) if job else _job_meant(run)
    blocks = (block for _, block in blocks_of(client.log(run["run"], name, None, False)))
    part = _found(blocks, search, before, lines) if search else _last(blocks, before, lines)
    shown = last_that_fit(quoted(f"{number}: {text}" if search else text for number, text in part.lines))
    about = f"{part.total:,} in job {named(name)} of run {short_run(run['run'])}"
    if not shown:
        return f"no line {f'with {named(search)} ' if search else ''}among the {about}"
    first, last = part.lines[-len(shown)][0], part.lines[-1][0]
    which = f"{len(shown):,} of {part.found:,} lines with {named(search)}" if search else f"lines {first:,} to {last:,}"
    answer = [f"{which}, of {about}, quoted:", *shown]
    if part.found > len(shown) and first > 1:
        more = {"search": search} if search else {}
        earlier = call("get_logs", run=short_run(run["run"]), job=name, **more, before=first)
        answer.append(f"next: {earlier} has earlier lines")
    return "\n".join(answer)


class Part(NamedTuple):
    """Lines with their numbers, how many there are of this kind, and how many in all."""

    lines: Sequence[tuple[int, str]]
    found: int
    total: int


def _last(blocks: Iterable[str], before: int, wanted: int) -> Part:
    """The last lines. Of a log of a gigabyte only the end is taken apart."""
    held: deque[tuple[int, str]] = deque()
    total = 0
    for block in blocks:
        if not before or total + 1 < before:
            held.append((total + 1, block))
        total += block.count("\n") + 1
        while len(held) > 1 and min(total + 1, before or total + 1) - held[1][0] >= wanted + HIDDEN_MAX:
            held.popleft()
    lines = [each for first, block in held for each in _readable(first, block) if not before or each[0] < before]
    return Part(lines[-wanted:], min(total, before - 1) if before else total, total)


def _found(blocks: Iterable[str], search: str, before: int, wanted: int) -> Part:
    """The last lines that contain a text, in upper or lower case."""
    kept: deque[tuple[int, str]] = deque(maxlen=wanted)
    found = total = 0
    for block in blocks:
        if (not before or total + 1 < before) and search.casefold() in block.casefold():
            for number, text in _readable(total + 1, block):
                if search.casefold() in text.casefold() and (not before or number < before):
                    found += 1
                    kept.append((number, text))
        total += block.count("\n") + 1
    return Part(list(kept), found, total)


def _readable(first: int, block: str) -> Iterator[tuple[int, str]]:
    for number, line in enumerate(block.split("\n"), first):
        if (text := readable(line)) is not None:
            yield number, text


def _job_meant(run: RunDocument) -> str:
    """The first job that failed, else one that runs, else any that has a log."""
    begun = [job for job in run["jobs"] if job["status"] in _WORTH_READING]
    if not begun:
        raise NotFound("no job of the run has begun", f"see why: {call('explain_run', run=short_run(run['run']))}")
    return str(min(begun, key=lambda job: _WORTH_READING.index(job["status"]))["id"])
