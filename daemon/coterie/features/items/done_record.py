"""The record of `--done`: which items are finished, what their results depend on, and which added items are not.

It is JSON Lines, and is only appended to. The line of an item follows those of its dependencies and of the items that
it has added, so a record that is cut off anywhere can only repeat items. See SPEC.md section 7.16.

Commands import this module, so it must load quickly.
"""

import hashlib
import json
import sys
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import IO, Any, Final, NamedTuple

from coterie.features.items.recipe import Recipe
from coterie.lists.opened import UNOBSERVED
from coterie.lists.plan import KEY_BYTES
from coterie.lists.records import Row, find_line_problem
from coterie_protocols.errors import UserError

HEADER: Final = b'{"format": "coterie.done/1"}\n'
STATE_FILE: Final = "record.done"
"""In the named state of a schedule."""
LINE_BYTES_MAX: Final = 64 * 1024**2
SLOT_BYTES: Final = KEY_BYTES // 2
"""The start of a key is the item's *slot*, which all versions of a file share. A slot has at most one result."""
_FORMAT_PREFIX: Final = b'{"format": "coterie.done/'
_BOM: Final = b"\xef\xbb\xbf"


def compute_key(*parts: str) -> bytes:
    """The key of a line or a row has only that as its part."""
    return hashlib.sha256("\0".join(parts).encode(errors="surrogatepass")).digest()[:KEY_BYTES]


def compute_file_key(place: str, item: str, content_digest: str) -> bytes:
    """`place` is the file's path as seen from the record, and `item` as the command sees it."""
    return compute_key(place, "file")[:SLOT_BYTES] + compute_key(item, "file", content_digest)[SLOT_BYTES:]


def has_header(file: IO[bytes]) -> bool:
    return file.read(len(_BOM + _FORMAT_PREFIX)).removeprefix(_BOM).startswith(_FORMAT_PREFIX)


def encode_line(**fields: object) -> bytes:
    return json.dumps(fields).encode() + b"\n"


class Result(NamedTuple):
    """A finished item. The fields after the key have the names that they have in its line."""

    key: bytes
    item: str
    run: str = ""
    recipe: str = ""
    """The name of its `Dependencies`, or empty for a result of 0.7.0."""
    files: Sequence[str] = ()
    """Relative to the record's directory."""
    printed: bool = False
    adds: bool = False
    """Whether the item has ever added others."""
    number: int = 0
    """The `{#}` of an added item."""
    listed: int = 0
    """The `{#}` of any other."""
    source: str = ""
    """The file of a chunk."""
    failed: bool = False
    overwritten: bool = False
    """Whether one of its files may have been replaced since."""
    branch: str = ""
    """The one that `--branch` has made for it."""

    def encode(self) -> bytes:
        facts = {name: fact for name, fact in zip(self._fields[2:], self[2:], strict=True) if fact}
        return encode_line(done=self.key.hex(), item=self.item, **facts)


@dataclass(slots=True)
class Dependencies:
    """What the results of one recipe depend on."""

    settings: dict[str, str] = field(default_factory=dict[str, str])
    files: dict[str, str] = field(default_factory=dict[str, str])
    is_whole: bool = False
    """Whether `files` is the whole tree, so that a new file counts too."""


class Edit(NamedTuple):
    """The digests of a file before and after `--apply`. An empty one means that there is no such file."""

    old: str
    new: str


class Output(NamedTuple):
    """The file that was standard output, when the last items were recorded."""

    inode: int
    size: int
    path: str = ""
    is_partial: bool = False
    """Whether it was emptied, and has not got the earlier output back yet."""
    end: str = ""
    """A digest of its last bytes."""
    is_closed: bool = False
    """Whether its command has ended without writing more."""


@dataclass(slots=True)
class DoneRecord:
    """The methods that change it return the lines to append."""

    results: dict[bytes, Result] = field(default_factory=dict[bytes, Result])
    """By slot."""
    pending: dict[bytes, str] = field(default_factory=dict[bytes, str])
    """The items that were added, and are not finished."""
    tried: set[bytes] = field(default_factory=set[bytes])
    """The items that have failed, and have never finished."""
    last_number: int = 0
    """The greatest `{#}` of a finished item that was added."""
    superseded: set[tuple[bytes, str]] = field(default_factory=set[tuple[bytes, str]])
    """The key and the run of each result that another has replaced."""
    shown: set[tuple[bytes, str]] = field(default_factory=set[tuple[bytes, str]])
    """The same for each result whose output was delivered before its change."""
    dependencies: dict[str, Dependencies] = field(default_factory=dict[str, Dependencies])
    adopted: str = ""
    """The recipe that represents that of the results of 0.7.0."""
    own_files: set[str] = field(default_factory=set[str])
    """Those of all recipes."""
    edits: dict[tuple[bytes, str], dict[str, Edit]] = field(default_factory=dict[tuple[bytes, str], dict[str, Edit]])
    """By the key and the run of their result."""
    origins: dict[tuple[str, str], str] = field(default_factory=dict[tuple[str, str], str])
    """For a name and a digest that edits have led to, the digest before the first of them."""
    created: set[str] = field(default_factory=set[str])
    """The files that edits have created."""
    cut_chunks: dict[bytes, int] = field(default_factory=dict[bytes, int])
    """The size of each chunk that has ended inside a line, by its key."""
    open_runs: dict[str, str] = field(default_factory=dict[str, str])
    """The recipe of each run of a schedule that has begun, and whose results are not in the record yet."""
    attended_run: str = ""
    """The last run for which a command with this record has waited, until all its results have been dealt with."""
    is_attended_open: bool = False
    """Whether that run can have results to deliver. Records of 0.7.0 do not say."""
    is_attended_detached: bool = False
    """Whether its command has left it on purpose."""
    output: Output | None = None
    outputs: dict[str, Output] = field(default_factory=dict[str, Output])
    """The last one with each path."""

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
        fields: dict[str, Any] = json.loads(line.decode().strip() or "{}")
        if "done" in fields:
            self._finish(self._decode_result(fields))
        elif "added" in fields:
            if find_line_problem(fields["added"]):
                raise ValueError("no item can add this")
            key = compute_key(fields["added"])
            if self.find(key) is None:
                self.pending[key] = fields["added"]
        elif "tried" in fields:
            self.tried.add(bytes.fromhex(fields["tried"]))
        elif "dropped" in fields:
            self._remove(bytes.fromhex(fields["dropped"])[:SLOT_BYTES])
        elif "shown" in fields:
            self.shown.add((bytes.fromhex(fields["shown"]), str(fields["run"])))
        elif "edited" in fields:
            self._apply_edits(bytes.fromhex(fields["edited"]), str(fields["run"]), fields["files"])
        elif "depends" in fields:
            self._apply_dependencies(fields)
        else:
            self._apply_context(fields)

    def _apply_context(self, fields: dict[str, Any]) -> None:
        if "attended" in fields:
            self.attended_run = str(fields["attended"])
            self.is_attended_open = bool(fields.get("open"))
            self.is_attended_detached = bool(fields.get("detached"))
        elif "adopted" in fields:
            self.adopted = str(fields["adopted"])
        elif "cut" in fields:
            self.cut_chunks[bytes.fromhex(fields["cut"])] = int(fields["size"])
        elif "begun" in fields:
            self.open_runs[str(fields["begun"])] = str(fields.get("recipe", ""))
        elif "ended" in fields:
            self.open_runs.pop(fields["ended"], None)
        elif "output" in fields:
            inode, size = fields["output"]
            path = str(fields.get("path", ""))
            end = str(fields.get("end", ""))
            self.output = Output(
                int(inode), int(size), path, bool(fields.get("partial")), end, bool(fields.get("closed"))
            )
            self.outputs[path] = self.output

    def _decode_result(self, fields: dict[str, Any]) -> Result:
        """0.7.0 names the run of few results. That of any other is the one for which its command was waiting."""
        get = fields.get
        return Result(
            bytes.fromhex(fields["done"]),
            str(get("item", "")),
            sys.intern(get("run", "" if self.is_attended_open else self.attended_run)),
            sys.intern(get("recipe", "")),
            tuple(map(str, get("files", ()))),
            bool(get("printed")),
            bool(get("adds")),
            int(get("number", 0)),
            int(get("listed", 0)),
            str(get("source", "")),
            bool(get("failed")),
            bool(get("overwritten")),
            str(get("branch", "")),
        )

    def _finish(self, result: Result) -> None:
        slot = result.key[:SLOT_BYTES]
        earlier = self.results.get(slot)
        if earlier is not None and (earlier.key, earlier.run) != (result.key, result.run):
            self.superseded.add((earlier.key, earlier.run))
        self.results[slot] = result
        self.pending.pop(result.key, None)
        self.tried.discard(result.key)
        self.last_number = max(self.last_number, result.number)

    def _remove(self, slot: bytes) -> None:
        if (earlier := self.results.pop(slot, None)) is not None:
            self.superseded.add((earlier.key, earlier.run))

    def _apply_edits(self, key: bytes, run: str, files: dict[str, list[str]]) -> None:
        for name, (old, new) in files.items():
            self.edits.setdefault((key, run), {})[name] = Edit(str(old), str(new))
            self.origins[name, str(new)] = self.trace(name, str(old))
            if not old:
                self.created.add(name)

    def _apply_dependencies(self, fields: dict[str, Any]) -> None:
        dependencies = self.dependencies.setdefault(str(fields["depends"]), Dependencies())
        dependencies.settings.update(fields.get("settings", {}).items())
        dependencies.files.update((name, str(digest)) for name, digest in fields.get("files", {}).items())
        dependencies.is_whole |= bool(fields.get("whole"))
        self.own_files.update(fields.get("own", ()))

    def write(self, **fields: object) -> bytes:
        line = encode_line(**fields)
        self.apply(line)
        return line

    def find(self, key: bytes) -> Result | None:
        """Return None if only another version of the item has a result."""
        result = self.results.get(key[:SLOT_BYTES])
        return result if result is not None and result.key == key else None

    def trace(self, name: str, digest: str) -> str:
        """Return the digest that a file would have without the edits that commands with this record have applied."""
        return self.origins.get((name, digest), digest)

    def has_result(self, row: Row, run: str, recipe: Recipe | None = None) -> bool:
        """Return whether delivering a row of `run` would add nothing."""
        key = bytes.fromhex(row.key)
        result = self.find(key)
        if (key, run) in self.superseded or (result is not None and result.run == run):
            return True
        if result is None or (recipe is not None and key[:SLOT_BYTES].hex() in recipe.repeats):
            return False
        return row.is_added or not result.adds

    def add_dependencies(self, recipe: Recipe, opened: Collection[str] | None) -> bytes:
        """If `opened` is None, the whole tree counts, with the inputs in it."""
        known = self.dependencies.get(recipe.name)
        fields: dict[str, object] = {}
        if known is None:
            known = Dependencies()
            fields |= {"settings": dict(recipe.settings), "own": sorted(recipe.own)}
        names = {UNOBSERVED, *recipe.inputs} if opened is None else set(opened)
        if UNOBSERVED in names and not known.is_whole:
            fields["whole"] = True
            names.update(name for name in recipe.files if name not in recipe.delivered)
        new = sorted(name for name in names.difference(known.files) if recipe.find_digest(name))
        if new:
            fields["files"] = {name: recipe.find_digest(name) for name in new}
        return self.write(depends=recipe.name, **fields) if fields else b""

    def add_result(
        self, row: Row, run: str, files: Sequence[str] = (), recipe: Recipe | None = None, branch: str = ""
    ) -> bytes:
        """A failed item keeps the files of its earlier result."""
        key = bytes.fromhex(row.key)
        same = self.find(key)
        if row.error and not row.is_final:
            return b"" if same is not None or key in self.tried else self.write(tried=row.key)
        if row.error:
            files = self.results.get(key[:SLOT_BYTES], Result(key, "")).files
        lines = [self.write(added=text) for text in row.added]
        result = Result(
            key,
            row.item,
            run,
            recipe.name if recipe else "",
            tuple(files),
            printed=bool(row.stdout_size and not row.error),
            adds=row.has_added or (same is not None and same.adds),
            number=row.number if row.is_added else 0,
            listed=0 if row.is_added else row.number,
            source=recipe.source if recipe else "",
            failed=row.is_final,
            branch=branch,
        )
        return b"".join((*lines, self.put(result)))

    def put(self, result: Result) -> bytes:
        self._finish(result)
        return result.encode()

    def add_edits(self, key: str, run: str, edits: Mapping[str, Edit]) -> bytes:
        return self.write(edited=key, run=run, files=edits)
