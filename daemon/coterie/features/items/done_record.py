"""The record of `--done`: which items are finished, and which were added but are not. See SPEC.md section 7.16.

It is JSON Lines, and is only appended to. The line of an item follows those of the items that it has added, so a
record that is cut off anywhere can only repeat items. Commands import this module, so it must load quickly.
"""

import hashlib
import json
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from itertools import chain, islice
from typing import IO, Any, Final

from coterie.lists.plan import KEY_BYTES, Item, Plan
from coterie.lists.records import Row, find_line_problem
from coterie_protocols.errors import UserError

HEADER: Final = b'{"format": "coterie.done/1"}\n'
STATE_FILE: Final = "record.done"
"""In the named state of a schedule."""
LINE_BYTES_MAX: Final = 64 * 1024**2
_FORMAT_PREFIX: Final = b'{"format": "coterie.done/'
_HALF_KEY_BYTES: Final = KEY_BYTES // 2
_BOM: Final = b"\xef\xbb\xbf"


def compute_key(*parts: str) -> bytes:
    """The key of a line or a row has only that as its part."""
    return hashlib.sha256("\0".join(parts).encode(errors="surrogatepass")).digest()[:KEY_BYTES]


def compute_file_key(item: str, content_digest: str) -> bytes:
    """The first half depends only on the path, so that a record can tell which keys are versions of one file."""
    return compute_key(item, "file")[:_HALF_KEY_BYTES] + compute_key(item, "file", content_digest)[_HALF_KEY_BYTES:]


def has_header(file: IO[bytes]) -> bool:
    return file.read(len(_BOM + _FORMAT_PREFIX)).removeprefix(_BOM).startswith(_FORMAT_PREFIX)


def encode_line(**fields: object) -> bytes:
    return json.dumps(fields).encode() + b"\n"


@dataclass(slots=True)
class DoneRecord:
    finished: dict[bytes, bool] = field(default_factory=dict[bytes, bool])
    """Whether each finished item has ever added others, by its key."""
    pending: dict[bytes, str] = field(default_factory=dict[bytes, str])
    """The items that were added, and are not finished."""
    tried: set[bytes] = field(default_factory=set[bytes])
    """The items that have failed, and have never finished."""
    versions: dict[bytes, bytes] = field(default_factory=dict[bytes, bytes])
    """The last key with each first half. Only that version of a file is finished, because it has the results."""
    last_number: int = 0
    """The greatest `{#}` of a finished item that was added."""
    deliveries: set[tuple[bytes, str]] = field(default_factory=set[tuple[bytes, str]])
    """Each listed item that adds others, with each run that has delivered it."""
    writers: dict[str, str] = field(default_factory=dict[str, str])
    """The item that has written each file."""
    open_runs: dict[str, None] = field(default_factory=dict[str, None])
    """The runs of a schedule that have begun, and whose results are not in the record yet."""
    has_printed: bool = False
    command: str = ""
    """A digest of the last command."""
    attended_run: str = ""
    """The last run for which a command with this record has waited."""
    output: tuple[int, int] | None = None
    """The inode and the size of the file that was standard output, when the last items were recorded."""

    @classmethod
    def read(cls, file: IO[bytes], name: str) -> "DoneRecord":
        """Leave the file ready for appending. Drop a line that a kill has cut off. Raise UserError or OSError."""
        record = cls()
        file.seek(0)
        header = file.readline(len(_BOM + HEADER) + 1)
        if HEADER.startswith(header) and header != HEADER:
            file.seek(0)
            file.truncate()
            file.write(HEADER)
            return record
        if header.removeprefix(_BOM).strip() != HEADER.strip():
            raise UserError(f"{name} is not a record of --done, or is from a newer release", "name a new file")
        line = header
        for number, line in enumerate(iter(lambda: file.readline(LINE_BYTES_MAX), b""), 2):
            try:
                record.apply(line)
            except (ValueError, TypeError, KeyError, AttributeError, RecursionError):
                if line.endswith(b"\n") or file.read(1):
                    raise UserError(f"line {number} of {name} is damaged", "delete that line, or the file") from None
                file.seek(-len(line), 2)
                file.truncate()
                return record
        if not line.endswith(b"\n"):
            file.write(b"\n")
        return record

    def apply(self, line: bytes) -> None:
        fields: dict[str, Any] = json.loads(line.strip() or b"{}")
        if "done" in fields:
            self._finish(bytes.fromhex(fields["done"]), fields)
        elif "added" in fields:
            if find_line_problem(fields["added"]):
                raise ValueError("no item can add this")
            key = compute_key(fields["added"])
            if key not in self.finished:
                self.pending[key] = fields["added"]
        elif "tried" in fields:
            self.tried.add(bytes.fromhex(fields["tried"]))
        elif "attended" in fields:
            self.attended_run = str(fields["attended"])
        elif "begun" in fields:
            self.open_runs[str(fields["begun"])] = None
        elif "ended" in fields:
            self.open_runs.pop(fields["ended"], None)
        elif "output" in fields:
            inode, size = fields["output"]
            self.output = int(inode), int(size)
        self.command = fields.get("command", self.command)

    def _finish(self, key: bytes, fields: dict[str, Any]) -> None:
        self.finished[key] = self.finished.get(key, False) or bool(fields.get("adds"))
        self.pending.pop(key, None)
        self.tried.discard(key)
        self.last_number = max(self.last_number, int(fields.get("number", 0)))
        if key.startswith(compute_key(fields.get("item", ""), "file")[:_HALF_KEY_BYTES]):
            self._replace_version(key)
        self.has_printed |= bool(fields.get("printed"))
        if "run" in fields:
            self.deliveries.add((key, fields["run"]))
        for name in fields.get("files", ()):
            self.writers[name] = fields["item"]

    def _replace_version(self, key: bytes) -> None:
        earlier = self.versions.get(key[:_HALF_KEY_BYTES], key)
        if earlier != key:
            del self.finished[earlier]
        self.versions[key[:_HALF_KEY_BYTES]] = key

    def skips(self, key: bytes) -> bool:
        """A listed item that has added others runs again, because it may add new ones."""
        return self.finished.get(key) is False

    def has_result(self, row: Row, run: str) -> bool:
        key = bytes.fromhex(row.key)
        return self.skips(key) or (key in self.finished and (row.is_added or (key, run) in self.deliveries))

    def add_result(self, row: Row, run: str, files: Sequence[str] = ()) -> bytes:
        """Return the lines to append."""
        key = bytes.fromhex(row.key)
        if row.error and not row.is_final:
            line = b"" if key in self.finished or key in self.tried else encode_line(tried=row.key)
            self.apply(line)
            return line
        adds = row.has_added or self.finished.get(key, False)
        facts = {
            "adds": adds,
            "run": run if adds and not row.is_added else "",
            "printed": bool(row.stdout_size and not row.error),
            "failed": row.is_final,
            "files": files,
            "number": row.number if row.is_added else 0,
        }
        lines = [encode_line(added=text) for text in row.added]
        lines.append(encode_line(done=row.key, item=row.item, **{name: fact for name, fact in facts.items() if fact}))
        for line in lines:
            self.apply(line)
        return b"".join(lines)

    def plan_rest(self, plan: Plan, listed_keys: Sequence[bytes]) -> tuple[Plan, list[Item]]:
        """Return the plan for the unfinished items of a whole list, and the added items that follow those."""
        selected = [key for key in listed_keys if not self.skips(key)]
        skipped = len(listed_keys) - len(selected)
        # An added item must not get the number of a finished one, whose files may be named after it.
        added_shift = max(skipped, self.last_number - len(selected))
        pending = self.pending.copy() if plan.can_add else {}
        for key in listed_keys if pending else ():
            pending.pop(key, None)
        chosen = dict(islice(pending.items(), plan.items_max + 1))  # one more makes the run say that it is incomplete
        rest = replace(
            plan,
            total=len(selected) + len(chosen),
            has_keys=True,
            skipped=skipped,
            pending=len(chosen),
            added_shift=added_shift,
            tried=len(self.tried.intersection(chain(selected, chosen))),
            finished_before=len(self.finished.keys() - selected) if plan.can_add else skipped,
        )
        return rest, [Item(text, shift=added_shift, key=key.hex()) for key, text in chosen.items()]

    def iter_known_keys(self) -> Iterator[bytes]:
        yield from self.finished
        yield from self.pending
