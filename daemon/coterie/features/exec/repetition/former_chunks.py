"""Decides about the results of chunks that their file no longer has.

If the file still has a finished chunk, or has continued one that ended inside a line, it was edited, and today's
chunks replace the others. Otherwise, nothing shows whether it was corrected, which makes their results wrong, or
rotated, which makes those the only copy. If one would be removed, the user has to decide.
"""

from collections.abc import Container, Sequence
from contextlib import closing
from typing import Final

from coterie.cli.render.output import print_message
from coterie.features.exec.local.done_file import DoneFile
from coterie.features.exec.receive.local_files import LocalFiles
from coterie.features.exec.receive.outcome import DeliveryOptions
from coterie.features.items.done_record import SLOT_BYTES, Result
from coterie.formats.humanize import format_count
from coterie_protocols.errors import UserError, format_truncated_list

_GONE: Final = "/"
"""The source of the chunks that the user has kept. No file has this name."""


def list_former_chunks(done: DoneFile, source: str, keys: Sequence[bytes]) -> list[Result]:
    current = set(keys)
    return [result for result in done.record.results.values() if result.source == source and result.key not in current]


def keep_chunks(done: DoneFile, former: Sequence[Result], continued: Container[bytes]) -> list[Result]:
    """Make them results of an input that has gone. Return those that are replaced nevertheless."""
    kept = (result._replace(source=_GONE) for result in former if result.key not in continued)
    done.append(b"".join(map(done.record.put, kept)))
    return [result for result in former if result.key in continued]


def refuse_loss(done: DoneFile, former: Sequence[Result], name: str) -> None:
    """A log and a pipe keep what they have got, but a file that is being rebuilt does not."""
    is_rebuilt = done.output.spool is not None
    if any((result.printed and is_rebuilt) or any(map(done.files.exists, result.files)) for result in former):
        raise UserError(
            f"{name} no longer has its {format_count(len(former), 'finished chunk')}",
            "if it was rotated, add --stale keep to keep their results; if it was edited, add --force to remove them",
        )


def drop_chunks(done: DoneFile, former: Sequence[Result], delivery: DeliveryOptions) -> None:
    """Raise UserError or OSError."""
    if count := sum(any(map(done.files.exists, result.files)) for result in former):
        print_message(f"removing the files of {format_count(count, 'replaced chunk')}")
    files = LocalFiles(delivery.destination, force=False)
    with closing(files):
        for result in former:
            for path in done.files.list_abandoned(done.record.results[result.key[:SLOT_BYTES]]):
                files.remove(path)
            done.add(done.record.write(dropped=result.key.hex()))
            if done.output.spool is not None:
                done.output.spool.discard(result.key)
    if files.notes.changed or files.notes.problems:
        names = format_truncated_list((*files.notes.changed, *files.notes.problems))
        raise UserError(f"the files of replaced chunks remain: {names}", "delete them")
    done.commit(delivery.shown.stdout)
