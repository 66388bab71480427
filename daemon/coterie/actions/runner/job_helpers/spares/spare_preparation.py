"""Builds a spare copy in the current directory, with the same programs that a job would use."""

import json
import os
import re
import time
from pathlib import Path
from typing import Final

from coterie.actions.runner.job_helpers.files.cache import ARCHIVED_HOME, unpack
from coterie.actions.runner.job_helpers.files.tar_program import TarMember
from coterie.actions.runner.job_helpers.git.git_configuration import ignore_machine_configuration
from coterie.actions.runner.job_helpers.git.git_program import Git, is_sha256
from coterie.actions.runner.job_helpers.git.submitted_source import import_pack, init
from coterie.actions.runner.job_helpers.spares.spare_cache import WORKSPACE_DIR
from coterie.actions.runner.job_helpers.spares.spare_checkout import REPOSITORY_DIR, list_attribute_files, set_times
from coterie.actions.runner.job_helpers.spares.spare_files import MANIFEST
from coterie.actions.runner.job_helpers.spares.spare_tree import TREE_DIR
from coterie.sandbox.processes.limits import measure_tree
from coterie.source.extraction import read_history, unpack_source
from coterie.source.history import COTERIE_REFS, FILES
from coterie_protocols.errors import BadMessage, UserError

_UNMASKED_MODE: Final = re.compile(r"..[x-].-[x-].-[x-]")
"""The modes that tar restores in the same way for every user, in the notation of `ls -l`."""
_BACKDATE_NS: Final = 2 * 10**9


def prepare_cache(archive: str, compression: str) -> dict[str, int]:
    """Extract a cache, and record its outermost members. Raise UserError if any is outside the workspace and HOME."""
    top, names, roots, suits_container_root = Path.cwd(), set[str](), list[str](), True

    def record(member: TarMember) -> None:
        nonlocal suits_container_root
        for path in (member.name, member.target) if member.kind == "h" else (member.name,):
            if path.startswith("/") or ".." in path.removeprefix(ARCHIVED_HOME).split("/"):
                raise UserError("the cache has files outside the workspace and HOME")
        name = os.path.normpath(member.name)
        if name not in names and (os.path.dirname(name) or ".") not in names:
            roots.append(member.name)
        names.add(name)
        keeps_mode = os.geteuid() == 0 or member.kind == "l" or bool(_UNMASKED_MODE.fullmatch(member.mode))
        suits_container_root &= member.owner == "0/0" and keeps_mode

    (top / WORKSPACE_DIR).mkdir()
    os.chdir(WORKSPACE_DIR)
    os.environ["HOME"] = os.path.abspath(ARCHIVED_HOME)
    unpack(archive, compression, ".\n~", record)
    return _finish(top, {"roots": roots, "suits_container_root": suits_container_root})


def prepare_checkout(archive: str) -> dict[str, int]:
    """Check out the files of a source tree. Raise UserError unless it is a Git repository that uses SHA-1."""
    facts, git = read_history(Path(archive)), Git(Path.cwd() / REPOSITORY_DIR)
    if facts is None or not (files := facts.refs.get(COTERIE_REFS + FILES)) or is_sha256(facts.commit):
        raise UserError("the source tree has no commit, or uses SHA-256")
    git.directory.mkdir()
    with ignore_machine_configuration():
        init(git, facts.commit)
        import_pack(git, Path(archive), facts.shallow)
        git.run("read-tree", "--reset", "-u", files)
        set_times(git.directory, time.time_ns() - _BACKDATE_NS)
        return _finish(Path.cwd(), {"attributes": list_attribute_files(git, files)})


def prepare_tree(archive: str) -> dict[str, int]:
    """Extract a source tree, and record its paths in the order in which they are written. Raise UserError."""
    tree = Path.cwd() / TREE_DIR
    try:
        if read_history(Path(archive)) is not None:
            raise UserError("the source tree has Git history")
        unpack_source(Path(archive), tree)
    except BadMessage as error:
        raise UserError(str(error)) from None
    names = sorted((str(path.relative_to(tree)) for path in tree.rglob("*")), key=os.fsencode)
    return _finish(Path.cwd(), {"names": names})


def _finish(top: Path, manifest: dict[str, object]) -> dict[str, int]:
    (top / MANIFEST).write_text(json.dumps(manifest))
    return {"bytes": measure_tree(str(top), is_exact=True)}  # an archive could otherwise hide files from the budget
