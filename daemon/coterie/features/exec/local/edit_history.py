"""Remembers which records of `--done` have applied edits to the files of a project.

Records that edit the same file form a pipeline, in the order of their first edits. An edit makes the file new for the
later ones, and the earlier ones adopt it as their own. If it were new for all, two records would repeat each other's
edits on every run. A version that no record has written, such as the user's, starts a new pipeline.
"""

import json
import os
import sqlite3
from collections.abc import Generator, Mapping
from contextlib import closing, contextmanager
from typing import Final

from coterie.features.exec.local.delivery_log import explain_log_errors
from coterie.features.exec.local.done_file import DoneFile
from coterie.features.exec.local.records import locate_record
from coterie.features.items.done_record import Edit
from coterie.system.disk import make_private_dir

_SCHEMA: Final = """
CREATE TABLE IF NOT EXISTS edits (name BLOB, old TEXT, new TEXT, editors TEXT);
CREATE INDEX IF NOT EXISTS versions ON edits (name, new);
"""
"""`editors` is the pipeline that has led to the new version, as a JSON list of the paths of its records."""


@contextmanager
def _open(root: str) -> Generator[sqlite3.Connection]:
    path = locate_record(f"edits {root}").with_suffix(".v1.sqlite")
    make_private_dir(path.parent)
    with explain_log_errors(), closing(sqlite3.connect(path)) as database, database:
        database.executescript(_SCHEMA)
        yield database


def publish_edits(root: str, done: DoneFile, edits: Mapping[str, Edit]) -> None:
    """Call it before they are applied. Raise UserError or OSError."""
    editor = str(done.path.resolve())
    query = "SELECT editors FROM edits WHERE name = ? AND new = ? ORDER BY rowid DESC"
    with _open(root) as database:
        for name, edit in edits.items():
            if not edit.new:  # whatever takes the place of a deleted file is new for all
                continue
            found = database.execute(query, (os.fsencode(name), edit.old)).fetchone()
            earlier: list[str] = json.loads(found[0]) if found else []
            if editor in earlier:
                del earlier[earlier.index(editor) :]
            editors = json.dumps([*earlier, editor])
            database.execute("INSERT INTO edits VALUES (?, ?, ?, ?)", (os.fsencode(name), *edit, editors))


def adopt_later_edits(root: str, done: DoneFile) -> None:
    """Add the edits that have followed the record's own. Raise UserError or OSError."""
    record = done.record
    editor = str(done.path.resolve())
    lines: list[bytes] = []
    with _open(root) as database:
        for encoded, old, new, editors in database.execute("SELECT * FROM edits ORDER BY rowid"):
            name = os.fsdecode(encoded)
            is_later = editor in json.loads(editors)[:-1] and (name, old) in record.origins
            if is_later and (name, new) not in record.origins:
                lines.append(record.add_edits("", "", {name: Edit(old, new)}))
    done.append(b"".join(lines))
