"""Sends what a job needs to recreate the repository, and the uncommitted changes on which branches are based."""

import json
import os
from collections.abc import Collection, Iterable
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple
from zipfile import ZipInfo

from coterie.features.exec.artifact_parts import create_in_parts
from coterie.features.exec.changes.change import (
    BASE_MEMBER,
    Base,
    Change,
    Entry,
    find_file,
    is_reserved,
    read_version,
    write_change,
)
from coterie.features.exec.changes.job_repository import (
    FACTS_FILE,
    PACK_FILE,
    REPOSITORY_DIR,
    RepositoryFacts,
    split_names,
)
from coterie.features.exec.changes.target import ChangeTarget, run_local_git
from coterie.features.exec.invocation import BASE_ARTIFACT
from coterie.features.exec.send.history import locate_git_file, pack_head, pack_history
from coterie.features.exec.send.uploads import Uploads
from coterie.formats.humanize import format_binary_size
from coterie.source.git.git_command import query_git
from coterie.source.relative_paths import list_parents
from coterie.system.wall_clock import unix_ms
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from coterie.features.exec.send.branch_files import BranchFiles

_STATUS: Final = ("status", "--porcelain", "-z", "--no-renames", "--untracked-files=all", "--ignore-submodules=all")


class _Uncommitted(NamedTuple):
    written: list[str]
    added: list[str]
    """Those of the `written` files that are new, and staged."""
    deleted: list[str]


def require_free_prefix(target: ChangeTarget, numbers: Iterable[int] | None = None) -> None:
    """A run that continues a list needs only the branches of its `numbers`. Raise UserError.

    Git cannot have both of the branches `a` and `a/b`.
    """
    needed = {target.prefix} if numbers is None else {f"{target.prefix}/{number}" for number in numbers}
    for branch in sorted(target.list_branches()):
        if not needed.isdisjoint((branch, *list_parents([branch]))) or f"{target.prefix}/".startswith(f"{branch}/"):
            raise UserError(
                f"--branch {target.prefix} is in use by the branch {branch}", "choose another prefix, or delete that"
            )


def send_repository(
    uploads: Uploads, inputs: Collection[str], branch_files: "BranchFiles | None", *, has_history: bool
) -> None:
    """The source tree must be packed. `inputs` are the files of `--each-file`. Raise UserError or OSError."""
    tree = uploads.tree
    root = tree.root
    head = query_git(root, "rev-parse", "--verify", "--quiet", "HEAD^{commit}")
    local_only = branch_files.local_only if branch_files else set[str]()
    uncommitted = _list_uncommitted(root, {*tree.packed, *inputs} - local_only, is_for_branch=branch_files is not None)
    pack = uploads.scratch / PACK_FILE
    history = pack_history(tree, head, pack) if has_history or not head else pack_head(tree, head, pack)
    facts = RepositoryFacts(
        head=history.head,
        branch=query_git(root, "symbolic-ref", "--quiet", "HEAD"),
        object_format=query_git(root, "config", "--local", "extensions.objectFormat") or "sha1",
        tags=history.tags,
        shallow=history.shallow,
        excludes=_read_excludes(root),
        changed=[*(name for name in uncommitted.written if name in tree.packed), *uncommitted.deleted],
        added=[name for name in uncommitted.added if name in tree.packed],
        local_only=sorted({*local_only, *tree.followed}) if branch_files else [],
    )
    files: dict[str, bytes | Path] = {FACTS_FILE: json.dumps(facts._asdict()).encode(), PACK_FILE: pack}
    uploads.append_to_source([(f"{REPOSITORY_DIR}/{name}", content) for name, content in files.items()])
    if uploads.source.stat().st_size > uploads.blob_bytes_max:
        raise UserError(
            f"the source tree and the history of HEAD exceed {format_binary_size(uploads.blob_bytes_max)}",
            "add --no-history, work in a shallow clone, or increase blob_bytes_max on every machine",
        )
    if branch_files is not None:
        _send_base(uploads, head, uncommitted)


def _list_uncommitted(root: Path, sent: Collection[str], *, is_for_branch: bool) -> _Uncommitted:
    """A file that stays here, such as `.env`, counts as it was committed."""
    uncommitted = _Uncommitted([], [], [])
    for line in split_names(run_local_git(root, *_STATUS)):
        state = line[:2]
        name = line[3:]
        is_nested_clone = name.endswith("/")
        if is_nested_clone or is_reserved(name):
            continue
        is_untracked_now = state == "D "  # after `git rm --cached`, the file is still here
        if not find_file(root, name) or (is_for_branch and is_untracked_now):
            uncommitted.deleted.append(name)
        elif name in sent and not is_untracked_now:
            uncommitted.written.append(name)
            if "A" in state:
                uncommitted.added.append(name)
    return uncommitted


def _read_optional(path: Path) -> str:
    return os.fsdecode(path.read_bytes()) if path.is_file() else ""


def _read_excludes(root: Path) -> str:
    """Later rules take precedence."""
    default = Path(os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config", "git", "ignore")
    personal = query_git(root, "config", "--path", "core.excludesFile") or default
    return f"{_read_optional(root / personal)}\n{_read_optional(locate_git_file(root, 'info/exclude'))}"


def _send_base(uploads: Uploads, head: str, uncommitted: _Uncommitted) -> None:
    """With this artifact, any clone that has HEAD can create the branches."""
    root = uploads.tree.root
    deleted = (Entry(name, None, None) for name in uncommitted.deleted)
    written = (Entry(name, None, read_version(find_file(root, name))) for name in uncommitted.written)
    change = Change([*deleted, *written])
    subject = "the uncommitted changes"
    with create_in_parts(
        BASE_ARTIFACT, subject, uploads.blob_bytes_max, lambda: uploads.archive, uploads.add_artifact
    ) as archive:
        archive.writestr(ZipInfo(BASE_MEMBER), json.dumps(Base(head, unix_ms() // 1000)._asdict()))
        write_change(archive, change, root)
