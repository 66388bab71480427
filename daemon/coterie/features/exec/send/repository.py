"""Sends what a job needs to recreate the repository, and the uncommitted changes on which branches are based."""

import json
import os
from collections.abc import Collection
from pathlib import Path
from typing import Final, NamedTuple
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
from coterie.features.exec.send.tree import append_to_source
from coterie.features.exec.send.uploads import Uploads
from coterie.formats.humanize import format_binary_size
from coterie.source.git.git_command import query_git
from coterie.system.wall_clock import unix_ms
from coterie_protocols.errors import UserError

_STATUS: Final = ("status", "--porcelain", "-z", "--no-renames", "--untracked-files=all", "--ignore-submodules=all")


class _Uncommitted(NamedTuple):
    changed: list[str]
    added: list[str]


def require_free_prefix(target: ChangeTarget) -> None:
    """Git cannot have both of the branches `a` and `a/b`. Raise UserError."""
    listing = run_local_git(Path(target.root), "for-each-ref", "--format=%(refname:lstrip=2)", "refs/heads")
    for branch in filter(None, listing.split("\n")):
        if f"{branch}/".startswith(f"{target.prefix}/") or target.prefix.startswith(f"{branch}/"):
            raise UserError(
                f"--branch {target.prefix} is in use by the branch {branch}", "choose another prefix, or delete that"
            )


def send_repository(uploads: Uploads, inputs: Collection[str], *, has_base: bool) -> None:
    """The source tree must be packed. `inputs` are the files of `--each-file`. Raise UserError or OSError."""
    root = uploads.tree.root
    head = query_git(root, "rev-parse", "--verify", "--quiet", "HEAD^{commit}")
    uncommitted = _list_uncommitted(root, {*uploads.tree.packed, *inputs})
    in_tree = [name for name in uncommitted.changed if name in uploads.tree.packed or not find_file(root, name)]
    facts = RepositoryFacts(
        head=head,
        branch=query_git(root, "symbolic-ref", "--quiet", "HEAD"),
        object_format=query_git(root, "config", "--local", "extensions.objectFormat") or "sha1",
        tags=_list_tags(root, head) if head else {},
        shallow=_read_git_file(root, "shallow").split(),
        excludes=_read_excludes(root),
        changed=in_tree,
        added=[name for name in uncommitted.added if name in uploads.tree.packed],
    )
    pack = uploads.scratch / PACK_FILE
    with pack.open("wb") as file:
        tips = "".join(f"{tip}\n" for tip in (head, *facts.tags.values()) if tip)
        # Several threads would choose different deltas each time, and an unchanged tree would be sent again.
        run_local_git(root, "pack-objects", "--revs", "--stdout", "--quiet", "--threads=1", stdin=tips, out=file)
    files: dict[str, bytes | Path] = {FACTS_FILE: json.dumps(facts._asdict()).encode(), PACK_FILE: pack}
    append_to_source(uploads.source, [(f"{REPOSITORY_DIR}/{name}", content) for name, content in files.items()])
    if uploads.source.stat().st_size > uploads.blob_bytes_max:
        raise UserError(
            f"the source tree and the history of HEAD exceed {format_binary_size(uploads.blob_bytes_max)}",
            "work in a shallow clone (git clone --depth 100), or increase blob_bytes_max on every machine",
        )
    if has_base:
        _send_base(uploads, head, uncommitted.changed)


def _list_uncommitted(root: Path, sent: Collection[str]) -> _Uncommitted:
    """A file that stays here, such as `.env`, counts as it was committed."""
    changed: list[str] = []
    added: list[str] = []
    for line in split_names(run_local_git(root, *_STATUS)):
        name = line[3:]
        is_nested_clone = name.endswith("/")
        if not is_nested_clone and not is_reserved(name) and (name in sent or not find_file(root, name)):
            changed.append(name)
            added += [name] * ("A" in line[:2])
    return _Uncommitted(list(dict.fromkeys(changed)), added)


def _list_tags(root: Path, head: str) -> dict[str, str]:
    listing = run_local_git(root, "for-each-ref", f"--merged={head}", "--format=%(refname) %(objectname)", "refs/tags")
    return dict(line.split(" ") for line in listing.split("\n") if line)


def _read_git_file(root: Path, name: str) -> str:
    return _read_optional(root / run_local_git(root, "rev-parse", "--git-path", name).removesuffix("\n"))


def _read_optional(path: Path) -> str:
    return os.fsdecode(path.read_bytes()) if path.is_file() else ""


def _read_excludes(root: Path) -> str:
    """Later rules take precedence."""
    default = Path(os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config", "git", "ignore")
    personal = query_git(root, "config", "--path", "core.excludesFile") or default
    return f"{_read_optional(root / personal)}\n{_read_git_file(root, 'info/exclude')}"


def _send_base(uploads: Uploads, head: str, names: Collection[str]) -> None:
    """With this artifact, any clone that has HEAD can create the branches."""
    root = uploads.tree.root
    change = Change([Entry(name, None, read_version(find_file(root, name))) for name in names])
    subject = "the uncommitted changes"
    with create_in_parts(
        BASE_ARTIFACT, subject, uploads.blob_bytes_max, lambda: uploads.archive, uploads.add_artifact
    ) as archive:
        archive.writestr(ZipInfo(BASE_MEMBER), json.dumps(Base(head, unix_ms() // 1000)._asdict()))
        write_change(archive, change, root)
