"""`coterie blob`: files by their CIDs, in and out of the coterie."""

import os
import shutil
import sys
import tempfile
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from pathlib import Path
from time import monotonic
from typing import IO, Final

import click

from coterie.cli.lazy import CommandGroup
from coterie.cli.options import AdvisedCommand, client_of, daemon_options
from coterie.cli.render.formatting import count
from coterie.cli.render.output import print_json, say
from coterie.client.calls.client import StreamEnded
from coterie.system.disk import disk_errors
from coterie_protocols.errors import UserError

MEGA: Final = 1e6
SHOWN_EVERY_S: Final = 0.2


@click.group("blob", cls=CommandGroup)
def blob() -> None:
    """Get and add files by their CIDs.

    The CIDs are those of IPFS: a node of yours can fetch a blob from this peer, if `blob_readers` names it.
    """


@blob.command(
    "get",
    cls=AdvisedCommand,
    advice=("CID is all that it takes", "where to put the file is an option: -o FILE"),
    epilog="Example:  coterie blob get bafybei... -o built.zip",
)
@daemon_options
@click.argument("cid")
@click.option(
    "-o", "--output", type=click.Path(path_type=Path, dir_okay=False), help="Where to put it; else it is printed."
)
@click.option("--from", "source", metavar="ADDRESS", help="An IPFS node that has it: /ip4/.../tcp/4001/p2p/ID")
def get(socket: Path | None, as_json: bool, cid: str, output: Path | None, source: str | None) -> None:
    """Get the file that CID names, whole or not at all.

    It comes from this machine, from whichever member has it, or from an IPFS node.
    """
    if output is None and (as_json or sys.stdout.isatty()):
        raise UserError("a file cannot be shown in the terminal", "name a place for it with -o FILE, or pipe it")
    _tell("looking for it ...")
    try:
        with client_of(socket).blob(cid, source) as (size, chunks), _file_for(output) as file:
            got = _save(chunks, size, file)
    except StreamEnded:
        raise StreamEnded("the file broke off before its end", "nothing was written: try again") from None
    finally:
        _tell("")
    if output is not None and as_json:
        print_json({"schema": "coterie.blob-file/1", "cid": cid, "size_bytes": got, "file": str(output.resolve())})
    elif output is not None:
        say(f"{output}: {count(got, 'byte')}")


@blob.command("put", epilog="Example:  coterie blob put model.bin")
@daemon_options
@click.argument("file", type=click.Path(path_type=Path, exists=True, dir_okay=False))
def put(socket: Path | None, as_json: bool, file: Path) -> None:
    """Keep FILE on this machine, and print the CID by which every member can get it."""
    document = client_of(socket).put_blob(file)
    if as_json:
        print_json(document)
    else:
        print(document["cid"])


@blob.command("remove", epilog="Example:  coterie blob remove bafybei...")
@daemon_options
@click.argument("cid")
def remove(socket: Path | None, as_json: bool, cid: str) -> None:
    """Remove the file CID, which `put` kept on this machine; other machines may still have it."""
    document = client_of(socket).remove_blob(cid)
    if as_json:
        print_json(document)
    else:
        say(f"removed {count(document['size_bytes'], 'byte')}")


@contextmanager
def _file_for(output: Path | None) -> Generator[IO[bytes]]:
    """A file that becomes `output`, or is printed, once all has gone well."""
    if output is None:
        with disk_errors(Path(tempfile.gettempdir())), tempfile.TemporaryFile() as file:
            yield file
            file.seek(0)
            shutil.copyfileobj(file, sys.stdout.buffer)
        return
    part = output.with_name(f".{output.name}.{os.getpid()}.part")
    try:
        opened = part.open("xb")
    except OSError as error:
        raise UserError(f"can't write {output}: {error.strerror}", "choose another place with -o") from None
    try:
        with disk_errors(output), opened:
            yield opened
        part.replace(output)
    finally:
        part.unlink(missing_ok=True)


def _save(chunks: Iterator[bytes], size: int, file: IO[bytes]) -> int:
    """Writes all chunks, and returns how many bytes they were."""
    got, shown = 0, monotonic()
    for chunk in chunks:
        got += file.write(chunk)
        if monotonic() - shown >= SHOWN_EVERY_S:
            shown = monotonic()
            _tell(f"{got / MEGA:,.1f} MB" + (f" of {size / MEGA:,.1f} MB" if size else ""))
    return got


def _tell(progress: str) -> None:
    """Shows on a terminal how far it is; what is printed next takes its place."""
    if sys.stderr.isatty():
        print(f"\r{progress}\x1b[K\r", end="", file=sys.stderr, flush=True)
