"""Access to the files of one commit. The working tree is never read, since it may contain anything."""

from collections.abc import Collection, Iterable, Sequence
from functools import partial
from itertools import product
from pathlib import Path

import structlog
import trio

from coterie.forge.repositories.git import GitRepository
from coterie.sandbox.untrusted_files import create_temporary_tree
from coterie.source.git.git_view import git_view
from coterie.source.history import append_history
from coterie.source.requirements import find_requirements
from coterie.source.tree import pack_directory
from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.errors import UserError
from coterie_protocols.workflow.blobs.registration import TEXT_CHARS_MAX

WORKFLOWS_DIR: str = ".github/workflows"
WORKFLOWS_MAX: int = 500
UTF8_BYTES_MAX: int = 4
"""The maximum size of one character in UTF-8."""
CACHED_CHARS_MAX: int = 4 * 1024 * 1024

_blob_texts = BoundedCache[tuple[Path, str], str](max_weight=CACHED_CHARS_MAX)
"""Recently read workflows. Reading one takes a Git process, and most pushes change none."""

log = structlog.get_logger(__name__)


async def check_out(repository: GitRepository, commit: str, temp_dir: Path) -> Path:
    """Write the files of a commit below an empty directory, and return their root. Raise UserError on failure."""
    tree = temp_dir / "tree"
    tree.mkdir()
    index = {"GIT_INDEX_FILE": str(temp_dir / "index")}
    await repository.run_git(f"--work-tree={tree}", "read-tree", commit, environ=index)
    await repository.run_git(f"--work-tree={tree}", "checkout-index", "--all", "--quiet", environ=index)
    return tree


async def pack_commit(
    repository: GitRepository,
    commit: str,
    ref: str,
    out: Path,
    workflow: str = "",
    others: Iterable[str] = (),
    jobs_can_fetch: bool = False,
    event: str = "",
) -> list[tuple[str, str]]:
    """Write the tree of a commit on `ref` to the tar file `out`, like a checkout without filters.

    It gets the history that the text `workflow` asks for. Return the texts that ask for the same, including `others`,
    each with `event`, or with "" for any event. Raise UserError on failure.
    """

    def plan(text: str, event_name: str) -> tuple[int, bool, bool]:
        required = find_requirements(tree, [text], event_name)
        depth = required.choose_depth(jobs_can_fetch)
        return depth, required.tags and depth > 0, required.deepens or (depth > 0 and required.depth > 1)

    with create_temporary_tree(out.parent, "commit-") as temp_dir:
        tree, uses = await check_out(repository, commit, temp_dir), product({workflow, *others}, {event, ""})
        plans = await trio.to_thread.run_sync(lambda: {use: plan(*use) for use in uses})
        depth, tags, may_deepen = chosen = plans[workflow, event]
        parents = await _list_parents_of_own_merge(repository, commit, ref) if may_deepen else []
        with git_view(repository.git_dir, await repository.read_origin_url()) as view:
            await trio.to_thread.run_sync(
                partial(append_history, out, view, depth, commit, ref, pushed_parents=parents, tags=tags)
            )
        await trio.to_thread.run_sync(partial(pack_directory, tree, out, mode="a"))
    return [use for use in plans if plans[use] == chosen]


async def _list_parents_of_own_merge(repository: GitRepository, commit: str, ref: str) -> list[str]:
    """Return the parents of a pull request's merge commit if the forge lacks it, and so could not deepen it."""
    is_merge = ref.startswith("refs/pull/") and ref.endswith("/merge")
    if not is_merge or await repository.run_git("for-each-ref", f"--points-at={commit}", ref):
        return []
    return (await repository.run_git("rev-parse", f"{commit}^@")).split()


async def list_workflow_files(
    repository: GitRepository, commit: str, workflow_dirs: Sequence[str]
) -> list[tuple[str, str, int]]:
    """Return the path, blob and size in bytes of each workflow file in a commit. Raise UserError on failure."""
    listing = await repository.run_git("ls-tree", "-z", "-l", commit, *(f"{directory}/" for directory in workflow_dirs))
    entries = [_parse_tree_entry(line) for line in listing.split("\0") if line]
    workflow_dir = next(
        (candidate for candidate in workflow_dirs if any(path.startswith(f"{candidate}/") for path, _, _ in entries)),
        "",
    )
    workflows = [
        (path, blob, size_bytes)
        for path, blob, size_bytes in entries
        if path.startswith(f"{workflow_dir}/") and path.endswith((".yml", ".yaml")) and size_bytes is not None
    ]
    if len(workflows) > WORKFLOWS_MAX:
        raise UserError(
            f"{commit} has {len(workflows)} workflows; the limit is {WORKFLOWS_MAX}", "remove unused workflows"
        )
    return workflows


async def read_workflow_files(
    repository: GitRepository, commit: str, workflow_dirs: Sequence[str] = (WORKFLOWS_DIR,)
) -> dict[str, str]:
    """Return the text of each workflow file in a commit, by path. A symlink yields its target and is not followed.

    Only the first existing directory of `workflow_dirs` is read. Files that are too long are logged and skipped. Raise
    GitReadError on failure.
    """
    text_by_path: dict[str, str] = {}
    for path, blob, size_bytes in await list_workflow_files(repository, commit, workflow_dirs):
        is_short = size_bytes <= TEXT_CHARS_MAX * UTF8_BYTES_MAX
        text = await _read_blob(repository, blob) if is_short else None
        if text is None or len(text) > TEXT_CHARS_MAX:
            log.warning("workflow too long", workflow=path, commit=commit, bytes=size_bytes, chars_max=TEXT_CHARS_MAX)
        else:
            text_by_path[path] = text
    return text_by_path


async def read_text_files(repository: GitRepository, commit: str, paths: Collection[str]) -> list[str]:
    """Return the text of those `paths` that are short files in a commit. Raise GitReadError on failure."""
    listing = await repository.run_git("ls-tree", "-z", "-l", commit, "--", *paths) if paths else ""
    return [
        await _read_blob(repository, blob)
        for path, blob, size_bytes in map(_parse_tree_entry, filter(None, listing.split("\0")))
        if path in paths and size_bytes is not None and size_bytes <= TEXT_CHARS_MAX
    ]


async def _read_blob(repository: GitRepository, blob: str) -> str:
    key = repository.git_dir, blob
    if (text := _blob_texts.get(key)) is None:
        text = await repository.run_git("cat-file", "blob", blob)
        _blob_texts.put(key, text, len(text))
    return text


def _parse_tree_entry(line: str) -> tuple[str, str, int | None]:
    """Parse a `git ls-tree -l` line (`mode type id size<tab>path`) into path, ID and size. Only a file has a size."""
    metadata, _, path = line.partition("\t")
    _, _, id_, size = metadata.split()
    return path, id_, int(size) if size.isdecimal() else None
