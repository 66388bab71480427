"""Starts and reads the runs of `coterie exec`, by running that command. Its messages are untrusted, and are quoted."""

import heapq
import json
import subprocess
import sys
from collections.abc import Iterable, Iterator, Sequence
from tempfile import TemporaryFile
from typing import IO, Any, Final

from coterie.cli.render.formatting import shorten_run_id
from coterie.client.calls.client import Client
from coterie.features.agents.quoting import (
    QUOTE_CHARS_MAX,
    format_call,
    quote_name,
    quote_text,
    take_last_lines,
)
from coterie.features.agents.reports import FINISHED_STATUSES, format_run_line
from coterie.formats.documents import RunDocument
from coterie_protocols.errors import UserError

COMMAND_S_MAX: Final = 1800.0
ITEMS_LISTED_MAX: Final = 50
OUTPUT_BYTES_MAX: Final = 4 * QUOTE_CHARS_MAX


def _run_cli(client: Client, arguments: Sequence[str], stdout: IO[bytes] | int, stdin: bytes = b"") -> tuple[int, str]:
    """Return the exit code and the messages."""
    command = [sys.executable, "-P", "-m", "coterie.cli", "--socket", client.address, *arguments]
    try:
        ended = subprocess.run(
            command, input=stdin, stdout=stdout, stderr=subprocess.PIPE, timeout=COMMAND_S_MAX, check=False
        )
    except subprocess.TimeoutExpired:
        raise UserError(f"`coterie {arguments[0]}` has not ended after {COMMAND_S_MAX:g} s", "try again") from None
    except (OSError, ValueError) as error:
        raise UserError(f"cannot run `coterie {arguments[0]}`: {error}", "check the arguments") from None
    return ended.returncode, ended.stderr.decode(errors="replace")


def start_command(client: Client, command: Sequence[str], items: Sequence[str] | None, options: Iterable[str]) -> str:
    """Raise UserError."""
    if any(not item.strip() or "\0" in item for item in items or ()):
        raise UserError("an item is blank, or has a NUL character", "remove it")
    listing = "".join(item.rstrip("\n") + "\0" for item in items or ()).encode(errors="replace")
    each = () if items is None else ("--each", "-")
    with TemporaryFile() as stdout:
        code, messages = _run_cli(client, ["exec", "--detach", *each, *options, "--", *command], stdout, listing)
        stdout.seek(0)
        run_id = stdout.read().decode().strip()
    if code:
        raise UserError(messages)
    warnings = [line for line in messages.splitlines() if line.startswith("warning: ")]
    wait = format_call("wait_for_run", run=shorten_run_id(run_id))
    quoted = quote_text("\n".join(warnings)) if warnings else []
    return "\n".join((format_run_line(client.run(run_id)), *quoted, f"next: {wait}, and then get_results"))


def read_results(client: Client, run: RunDocument, item: int, after: int) -> str:
    """Raise UserError."""
    is_list = run.get("kind") == "list"
    with TemporaryFile() as stdout:
        _, messages = _run_cli(client, ["output", "--no-files", *["--json"] * is_list, run["run"]], stdout)
        size = stdout.seek(0, 2)
        stdout.seek(0 if is_list else max(0, size - OUTPUT_BYTES_MAX))
        if not is_list:
            lines = _quote_output("output", stdout.read().decode(errors="replace"))
            lines += _quote_output("messages", messages)
        elif item:
            lines = _describe_item(_iter_records(stdout), item)
        else:
            lines = _list_items(_iter_records(stdout), after, shorten_run_id(run["run"]))
    return "\n".join((format_run_line(run), *(lines or _quote_output("messages", messages) or ["no output"])))


def _iter_records(stdout: IO[bytes]) -> Iterator[dict[str, Any]]:
    """An error is a JSON document too."""
    return (record for record in map(json.loads, stdout) if "number" in record)


def _quote_output(title: str, text: str) -> list[str]:
    return [f"the end of the {title}, quoted:", *take_last_lines(quote_text(text))] if text.strip() else []


def _format_record(record: dict[str, Any]) -> str:
    line = f"item {record['number']} {quote_name(record['item'])}: {record['status']}"
    if record["machine"] is not None:
        line += f" on {quote_name(record['machine'])}, {record['duration_s']:g} s"
    return f"{line}, {quote_name(record['error'])}" if record["error"] else line


def _describe_item(records: Iterable[dict[str, Any]], number: int) -> list[str]:
    record = next((record for record in records if record["number"] == number), None)
    if record is None:
        raise UserError(f"the run has no result for item {number}", "list its items, or wait for it")
    return [_format_record(record), *_quote_output("output", record["output"] or "")]


def _list_items(records: Iterable[dict[str, Any]], after: int, run: str) -> list[str]:
    later = ((record["number"], _format_record(record)) for record in records if record["number"] > after)
    page = heapq.nsmallest(ITEMS_LISTED_MAX + 1, later)  # unfinished items come last
    if not page:
        return []
    lines = [line for _, line in page[:ITEMS_LISTED_MAX]]
    if len(page) > ITEMS_LISTED_MAX:
        return [*lines, f"next: {format_call('get_results', run=run, after=page[-2][0])}"]
    return [*lines, f"next: {format_call('get_results', run=run, item=page[0][0])} shows an item's output"]


def deliver_branches(client: Client, run: RunDocument, branch: str) -> str:
    """Raise UserError."""
    if run["status"] not in FINISHED_STATUSES:
        raise UserError("the run has not finished", "call wait_for_run")
    code, messages = _run_cli(client, ["output", f"--branch={branch}", run["run"]], subprocess.DEVNULL)
    if code and "\nerror: " in f"\n{messages}":  # a failed item has its branch, although it gives a code too
        raise UserError(messages)
    return "\n".join((format_run_line(run), *_quote_output("messages", messages)))
