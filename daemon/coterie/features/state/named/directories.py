"""Moves a named state between a directory of the user and the daemon, which may not be able to reach it."""

import os
from collections.abc import Generator, Iterable, Iterator, Mapping
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Final

from coterie.features.state.database import StateDatabase
from coterie.features.state.named.tree_stream import TreeDecoder, encode_tree
from coterie.features.state.snapshots import Snapshot, StateDirectory
from coterie.source.data_directories import DATA_DIR_FILES
from coterie.source.walker import IsSkipped, walk
from coterie.system.locations import get_large_temporary_dir
from coterie_protocols.errors import BadMessage, UserError

if TYPE_CHECKING:
    from coterie.client.calls.client import Client
    from coterie.formats.documents import NamedStateDocument

TRANSFER_S_MAX: Final = 7200.0
"""The daemon may first have to fetch the state, or to copy it afterward."""
_CONTENT_PATH: Final = "/v1/states/content"


@contextmanager
def _open_scratch_database(parent: Path) -> Generator[StateDatabase]:
    try:
        with (
            TemporaryDirectory(prefix=".coterie-", dir=parent) as scratch,
            closing(StateDatabase(Path(scratch, "state.db"))) as database,
        ):
            yield database
    except (OSError, BadMessage) as error:
        raise UserError(f"cannot copy the state: {error}") from None


@dataclass(frozen=True, slots=True)
class EncodedTree:
    snapshot: Snapshot
    chunks: Iterator[bytes]


@contextmanager
def encode_directory(directory: Path, is_skipped: IsSkipped = lambda _: False) -> Generator[EncodedTree]:
    """Yield a directory as a stream. Raise UserError."""
    for name, _ in walk(directory, is_skipped=is_skipped):
        parent, last_part = os.path.split(f"{directory}/{name}")
        if last_part in DATA_DIR_FILES and all(os.path.lexists(f"{parent}/{file}") for file in DATA_DIR_FILES):
            raise UserError(
                f"{parent} has a daemon's key, and every machine can read state", "upload another directory"
            )
    with _open_scratch_database(get_large_temporary_dir()) as database:
        # A new database has no stamps to doubt.
        source = StateDirectory(directory.resolve(), (), may_be_mapped=False, is_skipped=is_skipped)
        source.check_limits()
        snapshot = source.take_snapshot(lambda _: False, database)
        yield EncodedTree(snapshot, encode_tree(database, snapshot.root))


def decode_directory(chunks: Iterable[bytes], directory: Path) -> None:
    """Create a directory from a stream, or replace an empty one. Raise UserError."""
    with _open_scratch_database(directory.parent) as database:
        decoder = TreeDecoder(database)
        for chunk in chunks:
            decoder.feed(chunk)
        restored = database.path.parent / "top" / "state"
        restored.mkdir(parents=True)
        StateDirectory(restored.parent, (restored.name,)).restore(Snapshot(decoder.finish(), 0, 0), database)
        restored.rename(directory)


def upload_directory(
    client: "Client", selection: Mapping[str, object], directory: Path, is_skipped: IsSkipped
) -> "NamedStateDocument":
    client.post("/v1/states/check", None, timeout_s=TRANSFER_S_MAX, **selection)  # fail before a long read
    with encode_directory(directory, is_skipped) as tree:
        query = {**selection, "files": tree.snapshot.files, "size": tree.snapshot.size}
        state: NamedStateDocument = client.post_stream(_CONTENT_PATH, tree.chunks, TRANSFER_S_MAX, query)
    return state


def download_directory(client: "Client", query: Mapping[str, object], directory: Path) -> None:
    """Create a directory, or replace an empty one."""
    directory = directory.resolve()
    if directory == Path.cwd() or (directory.exists() and any(directory.iterdir())):
        raise UserError(f"{directory} is in use, and the download would replace it", "name a new directory")
    decode_directory(client.get_stream(_CONTENT_PATH, TRANSFER_S_MAX, query), directory)
