"""`File`, a result whose content travels with it.

In a job, pickling a File copies its content to the job's outbox, which becomes an artifact. The pickle then has only a
reference, and whoever uses the path fetches the content. Worker processes import this module, so it may depend only
on the standard library.
"""

import os
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import Any, Final, NamedTuple

from coterie.engine.context import CONTEXT, ExecutionContext, find_outer_index
from coterie.engine.error_classes import ConfigurationFailure

OUTBOX_VARIABLE: Final = "COTERIE_ENGINE_OUTBOX"
"""Names the directory for the job's files. It has the name of their artifact."""
INDEX_PLACEHOLDER: Final = "{index}"
"""In that variable, it stands for the index of the item, if each has its own directory."""
REFERENCE_KEY: Final = "$coterie:file"
CHECKED_PATHS_MAX: Final = 4096
_RETURNED_PATHS: Final = ".returned"
"""The file in an item's outbox that says where its files came from. Each path ends with NUL."""


class Reference(NamedTuple):
    artifact: str
    member: str


class File(os.PathLike[str]):
    """A file or a directory that a task returns, by itself or inside its result: `return File("report.pdf")`.

    Later tasks and the caller use it as a path, on any machine: pass it to `open`, or call the methods of
    `pathlib.Path` on it. In a distributed run, they get a copy of what the path had when the task returned, with links
    replaced by their targets. The caller's copy is deleted when its program exits.
    """

    _reference: Reference | None = None

    def __init__(self, path: str | os.PathLike[str]) -> None:
        context = CONTEXT.get(None)
        # Outside a task, a relative path refers to the source tree of each machine.
        self._path: Path | None = Path(path if context is None else os.path.abspath(path))
        if context is not None and OUTBOX_VARIABLE not in os.environ:
            _require_own_path(context, self._path)
        elif context is not None and INDEX_PLACEHOLDER in os.environ[OUTBOX_VARIABLE]:
            _require_own_path_in_pilot(self._path)
        self._extract: Callable[[str, str], Path] = _extract_in_job

    @property
    def path(self) -> Path:
        """The local path. The first use fetches the content, and raises UserError if no machine has it."""
        if self._path is None:
            assert self._reference is not None, "only a received file lacks a path"
            self._path = self._extract(*self._reference)
        return self._path

    def __fspath__(self) -> str:
        return str(self.path)

    def __str__(self) -> str:
        return str(self.path)

    def __repr__(self) -> str:
        return f"File({self._reference.member if self._reference else str(self._path)!r})"

    def __truediv__(self, name: str | os.PathLike[str]) -> Path:
        return self.path / name

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_") or not hasattr(Path, name):
            raise AttributeError(f"a File has no attribute {name!r}", name=name, obj=self)
        return getattr(self.path, name)

    def __reduce__(self) -> tuple[Any, ...]:
        if OUTBOX_VARIABLE not in os.environ:
            return restore_file, (self.path, None)
        if self._path is not None:  # the task may have changed a file that it received
            try:
                self._reference = _copy_to_outbox(self._path)
            except (OSError, ValueError) as error:
                raise ConfigurationFailure(f"cannot copy a File of the result: {error}", detail="") from None
        return restore_file, (None, self._reference)


def _require_own_path(context: ExecutionContext, path: Path) -> None:
    """Outside a job nothing is copied, so the results of items that share a path would all have the last content."""
    owners = _get_owners(context.execution_id, path)
    owner = owners.setdefault(context.step_id.partition("[")[0], context.step_id)
    if owner != context.step_id:
        problem = f"{owner} also returns {path}"
        raise ConfigurationFailure(f"{problem}: give each item its own path, as with tempfile.mkdtemp()", detail="")


def _require_own_path_in_pilot(path: Path) -> None:
    """One worker's items run in turn, but another worker could change a shared file before it is copied.

    Workers' own trees can have the same path, but are then different devices.

    The link that claims a path leads to its worker in /proc, so it is broken once that has ended.
    """
    import hashlib

    device = next(parent.stat().st_dev for parent in path.parents if parent.exists()) if path.parents else 0
    claim = _locate_outbox().with_name(f".path-{device}-{hashlib.sha256(os.fsencode(path)).hexdigest()}")
    worker = Path(f"/proc/{os.getpid()}")
    claim.parent.mkdir(exist_ok=True)
    if claim.is_symlink() and not claim.exists():
        claim.unlink(missing_ok=True)
    with suppress(FileExistsError):
        claim.symlink_to(worker)
    if claim.readlink() != worker:
        problem = f"an item in another worker also returns {path}"
        raise ConfigurationFailure(f"{problem}: give each item its own path, as with tempfile.mkdtemp()", detail="")


@lru_cache(maxsize=CHECKED_PATHS_MAX)
def _get_owners(execution: str, path: Path) -> dict[str, str]:
    """Return the first item of each map that has used a path."""
    return {}


def restore_file(
    path: Path | None, reference: Reference | None, extract: Callable[[str, str], Path] | None = None
) -> File:
    """Without a `path`, the File is fetched on first use. Stored pickles name this function, so it must not move."""
    file = File.__new__(File)
    file._path = path
    file._reference = reference
    file._extract = extract or _extract_in_job
    return file


def file_to_json(file: File) -> object:
    """Return the reference of a file that has been pickled in a job, and otherwise its path."""
    return {REFERENCE_KEY: list(file._reference)} if file._reference else str(file)


def _locate_outbox() -> Path:
    index = find_outer_index(os.environ.get("COTERIE_STEP_ID", ""))
    return Path(os.environ[OUTBOX_VARIABLE].replace(INDEX_PLACEHOLDER, index))


def _copy_to_outbox(path: Path) -> Reference:
    import shutil

    outbox = _locate_outbox()
    if outbox.resolve().is_relative_to(path.resolve()):
        raise ValueError(f"{path} contains the job's own files; return a subdirectory")
    member = f"{os.urandom(16).hex()}/{Path(os.path.abspath(path)).name}"

    def copy(source: str, target: str) -> None:
        target.encode()  # a zip file has only UTF-8 names, and no other item should fail for that
        if os.path.exists(source) and not os.path.isfile(source):
            raise ValueError(f"{source} is not a regular file")
        shutil.copy(source, target)

    target = outbox / member
    target.parent.mkdir(parents=True)
    if path.is_dir():
        shutil.copytree(path, target, copy_function=copy)
    else:
        copy(str(path), str(target))
    if INDEX_PLACEHOLDER in os.environ[OUTBOX_VARIABLE]:
        link = os.path.join(os.path.realpath(path.parent), path.name)
        with (outbox / _RETURNED_PATHS).open("ab") as file:
            file.write(os.fsencode(f"{link}\0{os.path.realpath(path)}\0"))
    return Reference(outbox.name, member)


def take_returned_paths(outbox: Path) -> set[str]:
    """Return the real paths of the files in an item's outbox, which afterward has only those files."""
    record = outbox / _RETURNED_PATHS
    if not record.exists():
        return set()
    paths = os.fsdecode(record.read_bytes()).split("\0")[:-1]
    record.unlink()
    return set(paths)


def _extract_in_job(artifact: str, member: str) -> Path:
    from coterie.engine.functions.archives import open_job_archives

    outbox = _locate_outbox()
    if artifact == outbox.name:
        return outbox / member
    return open_job_archives(Path(os.environ["RUNNER_TEMP"])).extract(artifact, member)
