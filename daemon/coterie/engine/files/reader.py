"""Loading of engine workflow files. Every problem is reported with its file, line and column."""

import re
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from coterie.engine.files.file_text import FileText
from coterie.engine.files.parser import WorkflowFileParser
from coterie.engine.model import WorkflowSpec
from coterie.engine.planning.spec_values import ID_CHARS_MAX, InvalidSpec
from coterie.system.symlinks import resolve_links
from coterie_protocols.errors import UserError
from coterie_protocols.workflow.syntax.yaml_text import FILE_BYTES_MAX

INCLUDE_DEPTH_MAX: Final = 10
"""The maximum nesting depth of included workflow files."""

_INVALID_ID_CHARS: Final = re.compile(r"[^A-Za-z0-9_-]+")


class UnreadableFile(UserError):
    """The file cannot be read or is not UTF-8 text."""

    code = "unreadable-file"
    exit_code = 66


def read_workflow_file(path: Path, root: Path | None = None) -> WorkflowSpec:
    """Read a workflow file, inlining the files that its `workflow` steps name.

    Included files must be under `root`, which defaults to the file's directory. Raise UnreadableFile, or InvalidSpec
    listing all problems.
    """
    return _read(path, str(path), _IncludeContext((), (root or path.parent).resolve()))


def read_workflow_text(text: str, name: str, base_dir: Path | None = None) -> WorkflowSpec:
    """Parse a workflow from text. `name` is the file name for messages and for the default workflow ID.

    `workflow` steps may include files only if `base_dir` is given, and only from under it. Raise InvalidSpec.
    """
    included = None if base_dir is None else _IncludeContext((), base_dir.resolve())
    return _parse_spec(text, name, base_dir, included)


def derive_workflow_id(name: str) -> str:
    """Derive a workflow ID from a file name: `jobs/nightly etl.yml` becomes `nightly-etl`."""
    stem = _INVALID_ID_CHARS.sub("-", Path(name).stem).strip("-")
    if not stem:
        return "workflow"
    return (stem if stem[0].isalpha() or stem[0] == "_" else f"_{stem}")[:ID_CHARS_MAX]


@dataclass(frozen=True, slots=True)
class _IncludeContext:
    """The chain of including files, and the directory that includes must stay under."""

    stack: tuple[Path, ...]
    root: Path


def _read(path: Path, name: str, included: _IncludeContext) -> WorkflowSpec:
    try:
        with path.open("rb") as file:
            data = file.read(FILE_BYTES_MAX + 1)
    except OSError as error:
        raise UnreadableFile(f"cannot read {name}: {error.strerror}") from None
    try:
        text = data.decode("utf-8")
    except UnicodeDecodeError:
        raise UnreadableFile(f"{name} is not UTF-8 text") from None
    nested = _IncludeContext((*included.stack, path.resolve()), included.root)
    return _parse_spec(text, name, path.parent, nested)


def _parse_spec(text: str, name: str, base_dir: Path | None, included: _IncludeContext | None) -> WorkflowSpec:
    def include(file: str) -> WorkflowSpec | str:
        if base_dir is None or included is None:
            return "cannot include a file because this workflow has no base directory: refer to the workflow by 'id'"
        return _include(file, base_dir, included)

    parser = WorkflowFileParser(FileText(text), derive_workflow_id(name), include)
    spec = parser.read()
    if spec is None:
        raise InvalidSpec(parser.problems, name)
    return spec


def _include(file: str, base_dir: Path, included: _IncludeContext) -> WorkflowSpec | str:
    """Return the included workflow or an error message."""
    path = resolve_links(base_dir / file)
    if path is None or not path.is_relative_to(included.root):
        return f"included file '{file}' is outside the workflow's directory"
    if path in included.stack:
        names = " -> ".join(ancestor.name for ancestor in (*included.stack[included.stack.index(path) :], path))
        return f"circular include: {names}"
    if len(included.stack) >= INCLUDE_DEPTH_MAX:
        return f"includes are nested more than {INCLUDE_DEPTH_MAX} files deep"
    try:
        return _read(path, file, included)
    except UserError as error:
        return error.message
