"""`coterie blob`: store and fetch files by CID."""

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
from coterie.cli.options import AdvisedCommand, daemon_options, get_client
from coterie.cli.render.formatting import format_count
from coterie.cli.render.output import print_json, print_message
from coterie.client.calls.client import StreamEnded
from coterie.formats.documents import BlobDocument
from coterie.system.disk import translate_disk_errors
from coterie_protocols.errors import UserError

MEGA: Final = 1e6
PROGRESS_INTERVAL_S: Final = 0.2


@click.group("blob", cls=CommandGroup)
def blob() -> None:
    """Store and fetch files by CID.

    The CIDs are IPFS-compatible: an IPFS node listed in `blob_readers` can fetch blobs from this machine.
    """


@blob.command(
    "get",
    cls=AdvisedCommand,
    advice=("expected only a CID", "use -o FILE to set the output file"),
    epilog="Example:  coterie blob get bafybei... -o built.zip",
)
@daemon_options
@click.argument("cid")
@click.option("-o", "--output", type=click.Path(path_type=Path, dir_okay=False), help="Output file  [default: stdout]")
@click.option("--from", "source", metavar="ADDRESS", help="IPFS node to fetch from: /ip4/.../tcp/4001/p2p/ID")
def get(socket: Path | None, as_json: bool, cid: str, output: Path | None, source: str | None) -> None:
    """Fetch the file with the given CID.

    The file comes from this machine, another one, or an IPFS node. Nothing is written unless the transfer completes.
    """
    if output is None and (as_json or sys.stdout.isatty()):
        raise UserError("cannot print a file to the terminal or as JSON", "use -o FILE, or pipe the output")
    _show_progress("searching ...")
    try:
        with get_client(socket).blob(cid, source) as (size, chunks), _open_output(output) as file:
            size_bytes = _save(chunks, size, file)
    except StreamEnded:
        raise StreamEnded("the transfer was interrupted", "nothing was written; try again") from None
    finally:
        _show_progress("")
    if output is not None and as_json:
        print_json(
            {"schema": "coterie.blob-file/1", "cid": cid, "size_bytes": size_bytes, "file": str(output.resolve())}
        )
    elif output is not None:
        print_message(f"{output}: {format_count(size_bytes, 'byte')}")


@blob.command("put", epilog="Example:  coterie blob put model.bin")
@daemon_options
@click.argument("file", type=click.Path(path_type=Path, exists=True, dir_okay=False))
def put(socket: Path | None, as_json: bool, file: Path) -> None:
    """Store FILE on this machine and print its CID, which any machine in the coterie can fetch."""
    document = get_client(socket).put_blob(file)
    if as_json:
        print_json(document)
    else:
        print(document["cid"])


@blob.command("remove", epilog="Example:  coterie blob remove bafybei...")
@daemon_options
@click.argument("cid")
def remove(socket: Path | None, as_json: bool, cid: str) -> None:
    """Remove a file that was stored with `put`. Other machines may still have a copy."""
    document: BlobDocument = get_client(socket).post("/v1/blobs/remove", {"cid": cid})
    if as_json:
        print_json(document)
    else:
        print_message(f"removed {format_count(document['size_bytes'], 'byte')}")


@contextmanager
def _open_output(output: Path | None) -> Generator[IO[bytes]]:
    """Yield a temporary file. On success, rename it to `output`, or copy it to stdout if `output` is None."""
    if output is None:
        with translate_disk_errors(Path(tempfile.gettempdir())), tempfile.TemporaryFile() as file:
            yield file
            file.seek(0)
            shutil.copyfileobj(file, sys.stdout.buffer)
        return
    part = output.with_name(f".{output.name}.{os.getpid()}.part")
    try:
        opened = part.open("xb")
    except OSError as error:
        raise UserError(f"cannot write {output}: {error.strerror}", "choose another path with -o") from None
    try:
        with translate_disk_errors(output), opened:
            yield opened
        part.replace(output)
    finally:
        part.unlink(missing_ok=True)


def _save(chunks: Iterator[bytes], size: int, file: IO[bytes]) -> int:
    """Write all chunks and return the number of bytes written."""
    written, last_shown = 0, monotonic()
    for chunk in chunks:
        written += file.write(chunk)
        if monotonic() - last_shown >= PROGRESS_INTERVAL_S:
            last_shown = monotonic()
            _show_progress(f"{written / MEGA:,.1f} MB" + (f" of {size / MEGA:,.1f} MB" if size else ""))
    return written


def _show_progress(progress: str) -> None:
    """Show a progress line on the terminal. The next output overwrites it."""
    if sys.stderr.isatty():
        print(f"\r{progress}\x1b[K\r", end="", file=sys.stderr, flush=True)
