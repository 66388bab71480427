"""The MCP tools for paused jobs. As in `tools`, the docstrings are the tool descriptions."""

from pathlib import Path
from typing import Annotated, Final, Literal

import trio
from pydantic import Field

from coterie.cli.render.formatting import shorten_run_id
from coterie.cli.runs.paused_jobs import (
    connect_to_pause,
    find_cluster_run,
    find_work_tree,
    select_pause,
    wait_until_resumed,
)
from coterie.client.calls.client import find_client
from coterie.client.debugging import DebugClient
from coterie.features.agents.quoting import QUOTE_CHARS_MAX, format_call, quote_lines, quote_name, take_last_lines
from coterie_protocols.errors import UserError

COMMAND_S: Final = 45
COMMAND_S_MAX: Final = 600
OUTPUT_BYTES_MAX: Final = 4 * QUOTE_CHARS_MAX
NOTES_SHOWN: Final = 20

PausedJobArgument = Annotated[str, Field(description="Default: the only paused job")]


def run_in_job(
    run: str,
    command: Annotated[str, Field(description="Shell command")],
    job: PausedJobArgument = "",
    seconds: Annotated[int, Field(ge=1, le=COMMAND_S_MAX)] = COMMAND_S,
) -> str:
    """Run a command in a paused job, with the failed step's directory and environment."""
    client = find_client(None)
    pause = select_pause(find_cluster_run(client, run), job)
    code, output = trio.run(_capture_command, connect_to_pause(client, pause), command, seconds)
    lines = quote_lines(output.decode(errors="replace").splitlines())
    shown = take_last_lines(lines)
    result = f"interrupted after {seconds} s" if code is None else f"exit code {code}"
    is_truncated = len(shown) < len(lines) or len(output) == OUTPUT_BYTES_MAX
    heading = "the end of the output, quoted:" if is_truncated else "output, quoted:" if shown else "no output"
    retry = format_call("resume_job", run=shorten_run_id(pause["run"]), job=pause["job"])
    return "\n".join([f"{result}; {heading}", *shown, f"next: fix the files in your working tree, then {retry}"])


def resume_job(
    run: str,
    job: PausedJobArgument = "",
    choice: Literal["retry", "skip", "fail"] = "retry",
    directory: Annotated[str, Field(description="Working tree; empty copies nothing")] = ".",
) -> str:
    """Copy the working tree's changes into a paused job and retry its failed step; or skip the step, or let it fail."""
    client = find_client(None)
    pause, tree = select_pause(find_cluster_run(client, run), job), None
    if directory and choice != "fail" and (tree := find_work_tree(client, pause["run"], Path(directory))) is None:
        raise UserError(
            f"{quote_name(directory)} is not a working tree of the run's repository",
            "pass one as `directory`, or an empty string to copy nothing",
        )
    notes = trio.run(connect_to_pause(client, pause).resume, choice, tree)
    wait_until_resumed(client, pause)
    wait = format_call("wait_for_run", run=shorten_run_id(pause["run"]))
    return "\n".join([f"job {quote_name(pause['job'])}: {choice}", *quote_lines(notes[:NOTES_SHOWN]), f"next: {wait}"])


async def _capture_command(job: DebugClient, command: str, seconds: int) -> tuple[int | None, bytes]:
    """Return a command's exit code, or None after a timeout, and the end of its output with secrets masked."""
    output, code = bytearray(), None

    def append(data: bytes) -> None:
        output.extend(data)
        del output[:-OUTPUT_BYTES_MAX]

    with trio.move_on_after(seconds):
        code = await job.run_command(("sh", "-c", command), append, append, masked=True)
    return code, bytes(output)
