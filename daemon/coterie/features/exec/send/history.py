"""Packs the commits that a try's repository has. They contain no excluded file."""

import os
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from coterie.features.exec.changes.job_repository import IDENTITY, join_names, split_names
from coterie.features.exec.changes.target import run_local_git
from coterie.features.exec.send.tree import LocalTree
from coterie.source.git.git_command import query_git
from coterie_protocols.errors import UserError, format_truncated_list

_AS_STORED: Final = {"GIT_NO_REPLACE_OBJECTS": "1"}
"""`pack-objects` disregards `git replace`, so the commands that inspect its input must do so too."""
_PACK: Final = ("pack-objects", "--stdout", "--quiet", "--threads=1")
"""Several threads would choose different deltas each time, and an unchanged tree would be sent again."""


class History(NamedTuple):
    """See `RepositoryFacts`."""

    head: str
    tags: Mapping[str, str]
    shallow: Sequence[str]


def pack_history(tree: LocalTree, head: str, pack: Path) -> History:
    """Write the ancestry of `head`, which is empty before the first commit. Raise UserError or OSError."""
    root = tree.root
    tags = _list_tags(root, f"--merged={head}") if head else {}
    tips = "".join(f"{tip}\n" for tip in (head, *tags.values()) if tip)
    if head and tree.has_exclusions:
        _refuse_excluded(tree, tips)
    with pack.open("wb") as file:
        run_local_git(root, *_PACK, "--revs", stdin=tips, out=file)
    shallow = locate_git_file(root, "shallow")
    return History(head, tags, shallow.read_text().split() if shallow.is_file() else [])


def _refuse_excluded(tree: LocalTree, tips: str) -> None:
    """Each path appears in the first commit that has it. In a merge, that is one that differs from all parents."""
    commits = run_local_git(tree.root, "rev-list", "--stdin", stdin=tips, env=_AS_STORED)
    options = ("--stdin", "--root", "-r", "-c", "--no-commit-id", "--no-renames", "--ignore-submodules", "--name-only")
    names = split_names(run_local_git(tree.root, "diff-tree", *options, "-z", stdin=commits, env=_AS_STORED))
    if paths := sorted(map(tree.to_item, _select_excluded(tree, set(names)))):
        raise UserError(
            f"the history would travel, and it has files that --exclude matches: {format_truncated_list(paths)}",
            "add --no-history, which sends only HEAD, without those files",
        )


def _select_excluded(tree: LocalTree, names: Collection[str]) -> set[str]:
    """`--include` can take a file out of an exclusion."""
    return tree.select_excluded_files(names).difference(tree.packed)


def pack_head(tree: LocalTree, head: str, pack: Path) -> History:
    """Write only the commit `head`, or a substitute if it has excluded files. Raise UserError or OSError."""
    root = tree.root
    env = dict(_AS_STORED)
    names = split_names(run_local_git(root, "ls-tree", "-r", "--name-only", "-z", head, env=env))
    if excluded := _select_excluded(tree, names):
        env |= _isolate(root, pack.parent.absolute() / "objects")
        history = History(_commit_without(root, head, excluded, env), {}, [])
    else:
        history = History(head, _list_tags(root, f"--points-at={head}"), [head])
    tips = "".join(f"{tip}\n" for tip in (history.head, *history.tags.values()))
    objects = run_local_git(root, "rev-list", "--objects", "--no-walk", "--stdin", stdin=tips, env=env)
    with pack.open("wb") as file:
        run_local_git(root, *_PACK, stdin=objects, out=file, env=env)
    return history


def _isolate(root: Path, objects: Path) -> dict[str, str]:
    """Return the variables that make Git write its index and its new objects outside the user's repository."""
    (objects / "info").mkdir(parents=True, exist_ok=True)
    (objects / "info" / "alternates").write_bytes(os.fsencode(locate_git_file(root, "objects")))
    return {"GIT_OBJECT_DIRECTORY": str(objects), "GIT_INDEX_FILE": f"{objects}.index"}


def _commit_without(root: Path, head: str, excluded: Collection[str], env: Mapping[str, str]) -> str:
    """The commit depends only on its files and on the time of `head`, so an unchanged tree is not sent again."""
    run_local_git(root, "read-tree", head, env=env)
    run_local_git(root, "update-index", "--force-remove", "-z", "--stdin", stdin=join_names(excluded), env=env)
    files = run_local_git(root, "write-tree", "--missing-ok", env=env).strip()
    time_s = query_git(root, "rev-list", "--max-count=1", "--timestamp", head).split()[0]
    fields = {**IDENTITY, "date": f"@{time_s} +0000"}
    signature = {
        f"GIT_{role}_{key.upper()}": value for role in ("AUTHOR", "COMMITTER") for key, value in fields.items()
    }
    message = f"The files of {head}, without the excluded ones\n"
    return run_local_git(root, "commit-tree", files, stdin=message, env={**env, **signature}).strip()


def _list_tags(root: Path, condition: str) -> dict[str, str]:
    listing = run_local_git(root, "for-each-ref", condition, "--format=%(refname) %(objectname)", "refs/tags")
    return dict(line.split(" ") for line in listing.split("\n") if line)


def locate_git_file(root: Path, name: str) -> Path:
    return root / run_local_git(root, "rev-parse", "--git-path", name).removesuffix("\n")
