"""Selects what the user's own programs have written from the logs of a command, a list or a map."""

import threading
from collections.abc import Container, Iterator
from typing import Final

from coterie.cli.render.formatting import map_peer_names
from coterie.cli.render.lists import find_list
from coterie.cli.render.log_blocks import split_blocks
from coterie.cli.render.output import colorize, sanitize_output
from coterie.cli.render.terminal_text import flatten_line, truncate_middle
from coterie.client.calls.client import Client, RequestRejected
from coterie.formats.documents import AttemptDocument, JobDocument, RunDocument
from coterie.formats.generated_steps import FIRST_LINE, LAST_LINE
from coterie.formats.item_logs import ItemLine, parse_item_line
from coterie.formats.log_lines import TIMESTAMP_CHARS
from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.errors import NotFound
from coterie_protocols.names import name_pilots

LABEL_CHARS_MAX: Final = 32
REMEMBERED_ITEMS_MAX: Final = 65_536
"""More than can run at the same time on one machine."""
_print_lock: Final = threading.Lock()


def list_working_jobs(run: RunDocument) -> list[JobDocument]:
    """Return the jobs that run the user's programs."""
    entry = find_list(run)
    return [job for job in run["jobs"] if entry is None or job["job"] == name_pilots(entry["dispatcher"])]


def may_lack_log(run: RunDocument, job: JobDocument, error: RequestRejected) -> bool:
    """A pilot can be dismissed before it has opened a log. The result of one that had a log names it.

    A lost attempt has no result. It may have been a claim that never started, which only its machine can tell.
    """
    is_pilot = any(job["job"] == name_pilots(entry["dispatcher"]) for entry in run.get("maps", ()))
    if not is_pilot or job["log"]:
        return False
    return error.code == NotFound.code or all(attempt["status"] != "lost" for attempt in job["attempts"])


class LogFilter:
    """Reads one log from its start. With `items`, it leaves out the set-up and all other items."""

    def __init__(
        self, run: RunDocument, machine: str, items: Container[int] | None = None, *, timestamps: bool = False
    ) -> None:
        entry = find_list(run)
        self._is_list = entry is not None
        self._map = entry["id"] if entry is not None and not run.get("is_command") else ""
        self._setup_label = f"setup on {flatten_line(machine)}" if self._is_list else ""
        self._items = items
        self._timestamps = timestamps
        self._texts = BoundedCache[int, str](REMEMBERED_ITEMS_MAX)
        self._is_inside = False
        """Whether the lines are those of one command, or of a list's set-up."""

    def select(self, block: str) -> Iterator[tuple[str, str]]:
        """Yield the label and the text of each selected line."""
        for line in block.split("\n"):
            time = line[:TIMESTAMP_CHARS] if self._timestamps else ""
            text = line[TIMESTAMP_CHARS:]
            if text in (FIRST_LINE, LAST_LINE):
                self._is_inside = text == FIRST_LINE
            elif self._is_inside:
                if self._items is None:
                    yield time + self._setup_label, text
            elif self._is_list and (found := parse_item_line(text)):
                yield from ((time + label, text) for label, text in self._select_item_line(found))

    def _select_item_line(self, line: ItemLine) -> Iterator[tuple[str, str]]:
        if self._items is not None and line.number not in self._items:
            return
        if line.kind == "heading":
            text = truncate_middle(flatten_line(line.text), LABEL_CHARS_MAX)
            self._texts.put(line.number, "" if text == str(line.number) else text)
            return
        label = f"{self._map}[{line.number}]" if self._map else f"{line.number} {self._texts.get(line.number) or ''}"
        yield label.rstrip(), f"failed: {line.text}" if line.kind == "failure" else line.text


def print_selected(log_filter: LogFilter, block: str) -> int:
    """Return the number of lines."""
    lines = [f"{colorize(label + ' |', 'dim')} {text}" if label else text for label, text in log_filter.select(block)]
    if lines:
        with _print_lock:
            print(sanitize_output("\n".join(lines)), flush=True)
    return len(lines)


class WorkLogs:
    """The logs of all attempts, because one that was interrupted has also run items."""

    def __init__(self, client: Client, run: RunDocument) -> None:
        self._client = client
        self._run = run
        self._names = map_peer_names(client.members())
        self._errors: dict[str, RequestRejected] = {}
        """By machine."""
        self._doubts: dict[str, RequestRejected] = {}
        """The errors for logs that may never have existed."""
        self._readable: set[str] = set()
        self.exit_code = 0
        """Nonzero if the log of an accepted attempt is unavailable. That of a lost one may never return."""

    def __iter__(self) -> Iterator[tuple[str, Iterator[str]]]:
        """Yield the machine and the blocks of each log."""
        for job in list_working_jobs(self._run):
            for attempt in {attempt["attempt"]: attempt for attempt in job["attempts"]}.values():
                if job["log"] or attempt["superseded"] or attempt["status"] == "running":
                    yield self._name(attempt["peer"]), self._read(job, attempt)

    def _read(self, job: JobDocument, attempt: AttemptDocument) -> Iterator[str]:
        machine = self._name(attempt["peer"])
        try:
            chunks = self._client.log(self._run["run"], job["id"], attempt["attempt"], False)
            yield from (block for _, block in split_blocks(chunks))
        except RequestRejected as error:
            if attempt["status"] == "released" or may_lack_log(self._run, job, error):
                self._doubts[machine] = error
                return
            self._errors[machine] = error
            if not attempt["superseded"]:
                self.exit_code = error.exit_code
        else:
            self._readable.add(machine)

    def list_gaps(self) -> list[str]:
        """Say which logs could not be read. A machine that has finished items must have one."""
        shares = (share for entry in self._run.get("maps", ()) for share in entry["machines"])
        unread = {share["name"] for share in shares if share["done"] or share["failed"]} - self._readable
        errors = {machine: error for machine, error in self._doubts.items() if machine in unread} | self._errors
        return [f"messages from {machine} are missing: {error.message}" for machine, error in errors.items()]

    def find_machine(self, job: str) -> str:
        """Return the one that has a job now."""
        jobs = self._client.run(self._run["run"])["jobs"]
        return self._name(next((other["peer"] for other in jobs if other["id"] == job), None) or "")

    def _name(self, peer: str) -> str:
        return self._names.get(peer, peer)


def find_failed_items(logs: WorkLogs) -> set[int]:
    """Return the items of which any try has failed."""
    lines = (line for _, log in logs for block in log if " failed: " in block for line in block.split("\n"))
    parsed = filter(None, (parse_item_line(line[TIMESTAMP_CHARS:]) for line in lines))
    return {line.number for line in parsed if line.kind == "failure"}
