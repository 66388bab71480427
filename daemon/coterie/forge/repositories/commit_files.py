"""The files of exactly one commit: never of the work tree, which may hold anything."""

import tempfile
from collections.abc import Sequence
from functools import partial
from pathlib import Path

import structlog
import trio

from coterie.forge.repositories.git import Repository
from coterie.source.git.git_view import git_view
from coterie.source.history import append_history, wants_all
from coterie.source.tree import pack_folder
from coterie_protocols.errors import UserError
from coterie_protocols.workflow.registration import TEXT_CHARS_MAX

WORKFLOWS: str = ".github/workflows"
WORKFLOWS_MAX: int = 500
UTF8_BYTES_MAX: int = 4
"""A character has no more."""

log = structlog.get_logger(__name__)


async def pack_commit(
    repository: Repository, commit: str, ref: str, out: Path, folders: Sequence[str] = (WORKFLOWS,)
) -> None:
    """Writes the tree of a commit on `ref` to the tar file `out`, as a checkout without filters would be.

    Raises UserError.
    """
    with tempfile.TemporaryDirectory(prefix="commit-", dir=out.parent) as folder:
        tree = Path(folder) / "tree"
        tree.mkdir()
        index = {"GIT_INDEX_FILE": str(Path(folder) / "index")}
        await repository.ask(f"--work-tree={tree}", "read-tree", commit, environ=index)
        await repository.ask(f"--work-tree={tree}", "checkout-index", "--all", "--quiet", environ=index)
        texts = (await workflow_files(repository, commit, folders)).values()
        with git_view(repository.git_dir, await repository.origin()) as view:
            await trio.to_thread.run_sync(append_history, out, view, wants_all(texts), commit, ref)
        await trio.to_thread.run_sync(partial(pack_folder, tree, out, mode="a"))


async def workflow_files(repository: Repository, commit: str, folders: Sequence[str] = (WORKFLOWS,)) -> dict[str, str]:
    """The text of each workflow file of a commit, by its path; of a symlink it is the target, which nobody follows.

    They are those of the first of the folders that there is. Those that are too long are left out, as the log says.
    Raises Unreadable.
    """
    listed = await repository.ask("ls-tree", "-z", "-l", commit, *(f"{folder}/" for folder in folders))
    entries = [_entry(line) for line in listed.split("\0") if line]
    first = next((each for each in folders if any(path.startswith(f"{each}/") for path, _, _ in entries)), "")
    found = [entry for entry in entries if entry[0].startswith(f"{first}/") and entry[0].endswith((".yml", ".yaml"))]
    if len(found) > WORKFLOWS_MAX:
        raise UserError(f"{commit} has {len(found)} workflows; the limit is {WORKFLOWS_MAX}", "remove old ones")
    texts: dict[str, str] = {}
    for path, blob, size_bytes in found:
        is_short = size_bytes <= TEXT_CHARS_MAX * UTF8_BYTES_MAX
        text = await repository.ask("cat-file", "blob", blob) if is_short else None
        if text is None or len(text) > TEXT_CHARS_MAX:
            log.warning("workflow too long", workflow=path, commit=commit, bytes=size_bytes, chars_max=TEXT_CHARS_MAX)
        else:
            texts[path] = text
    return texts


def _entry(line: str) -> tuple[str, str, int]:
    """Path, id and size of what `git ls-tree -l` lists as `mode type id size<tab>path`."""
    facts, _, path = line.partition("\t")
    _, _, id_, size = facts.split()
    return path, id_, int(size)
