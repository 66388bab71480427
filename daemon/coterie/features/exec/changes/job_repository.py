"""The Git repository of a try, and what the submitter sends for it."""

import json
import os
import shutil
from collections.abc import Collection, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from coterie.source.git.git_command import GitFailed, run_git
from coterie_protocols.errors import UserError

REPOSITORY_DIR: Final = ".coterie-repository"
"""In the root of the source tree, with FACTS_FILE and PACK_FILE."""
FACTS_FILE: Final = "facts.json"
PACK_FILE: Final = "history.pack"
GIT_S_MAX: Final = 1800.0
IDENTITY: Final = {"name": "Coterie", "email": "coterie@localhost"}
_CONFIGURATION: Final = f"""
[user]
name = {IDENTITY["name"]}
email = {IDENTITY["email"]}
[core]
checkStat = minimal
trustCtime = false
[gc]
auto = 0
[maintenance]
auto = false
"""
"""The index stays valid in a copy of the tree, and Git leaves no process that would outlive its try."""
_ISOLATED: Final = {"GIT_CONFIG_NOSYSTEM": "1", "GIT_CONFIG_GLOBAL": os.devnull}


class RepositoryFacts(NamedTuple):
    head: str
    """Empty before the first commit."""
    branch: str
    """The full name, or empty if HEAD is detached."""
    object_format: str
    tags: Mapping[str, str]
    shallow: Sequence[str]
    """The commits whose parents the submitter does not have."""
    excludes: str
    """The ignore rules that are not in the tree's files."""
    changed: Sequence[str]
    """The files whose uncommitted changes are in the source tree."""
    added: Sequence[str]
    """Those of them that are new, and staged."""
    local_only: Sequence[str] = ()
    """The files that `--include` has sent although no branch has them. They count as ignored."""


def join_names(names: Iterable[str]) -> str:
    return "".join(f"{name}\0" for name in names)


def split_names(output: str) -> list[str]:
    return output.split("\0")[:-1]


class JobRepository:
    """Turns the source tree `top` into a repository. The constructor and the methods raise UserError or OSError.

    The history goes into the new directory `storage`, so that all copies of the tree share it.
    """

    def __init__(self, top: Path, storage: Path) -> None:
        self._top = top
        (storage / "objects").mkdir(parents=True)
        shutil.move(top / REPOSITORY_DIR, storage / "objects" / "pack")
        facts = RepositoryFacts(**json.loads((storage / "objects" / "pack" / FACTS_FILE).read_bytes()))
        self._facts = facts
        self._create(facts, storage / "objects")
        self._fill_index(facts)
        self._tracked = set(split_names(self._run("ls-files", "-z")))
        self.ignored = set(split_names(self._run("ls-files", "-z", "--others", "--ignored", "--exclude-standard")))
        """The submitted files that Git ignores."""
        self.ignored.update(facts.local_only)
        self._git_dir = storage / "git"
        """No try changes this copy."""
        shutil.copytree(top / ".git", self._git_dir)

    def _run(self, *arguments: str, stdin: str = "") -> str:
        try:
            return run_git(self._top, *arguments, timeout_s=GIT_S_MAX, stdin=stdin, environment=_ISOLATED)
        except GitFailed as error:
            raise UserError(f"cannot create the job's Git repository: {error}") from None

    def _create(self, facts: RepositoryFacts, objects: Path) -> None:
        options = [] if facts.object_format == "sha1" else [f"--object-format={facts.object_format}"]
        self._run("init", "--quiet", "--template=", *options)
        git_dir = self._top / ".git"
        with (git_dir / "config").open("a") as configuration:
            configuration.write(_CONFIGURATION)
        for name in ("hooks", "info"):
            (git_dir / name).mkdir(exist_ok=True)
        (git_dir / "info" / "exclude").write_bytes(os.fsencode(facts.excludes))
        (git_dir / "objects" / "info" / "alternates").write_bytes(os.fsencode(objects))
        (git_dir / "HEAD").write_bytes(os.fsencode(f"ref: {facts.branch}\n" if facts.branch else f"{facts.head}\n"))
        if facts.shallow:
            (git_dir / "shallow").write_text("".join(f"{commit}\n" for commit in facts.shallow))
        if facts.head:
            self._run("index-pack", str(objects / "pack" / PACK_FILE))
            refs = {**facts.tags, facts.branch: facts.head}
            lines = (f"{id_} {name}\n" for name, id_ in refs.items() if name)
            (git_dir / "packed-refs").write_bytes(os.fsencode("".join(lines)))

    def _fill_index(self, facts: RepositoryFacts) -> None:
        """Hide what differs from HEAD only here, such as an excluded file or the content of a file of Git LFS.

        A try that commits or discards all changes would otherwise delete those, or replace them by pointers.
        """
        if facts.head:
            self._run("read-tree", "HEAD")
        self._run(
            "update-index", "-q", "--refresh", "--add", "--replace", "-z", "--stdin", stdin=join_names(facts.added)
        )
        different = set(split_names(self._run("diff-files", "--name-only", "-z")))
        hidden = different.difference(facts.changed)
        self._run("update-index", "--skip-worktree", "-z", "--stdin", stdin=join_names(hidden))

    def list_new_refs(self, top: Path) -> list[str]:
        """Return a try's new tags, and its refs that lead to other commits. The submitted refs are packed."""
        git_dir = top / ".git"
        refs = {str(path.relative_to(git_dir)): path for path in (git_dir / "refs").rglob("*") if path.is_file()}
        return sorted(
            name
            for name, path in refs.items()
            if os.fsdecode(path.read_bytes().strip())
            != (self._facts.tags.get(name) if name.startswith("refs/tags/") else self._facts.head)
        )

    def select_ignored(self, top: Path, names: Collection[str]) -> set[str]:
        """Return the new files of a try's tree that `git add` would omit there."""
        paths = [f"./{name}" for name in names if name not in self._tracked]  # a leading colon would be syntax
        if not paths:
            return set()
        repository = (f"--git-dir={self._git_dir}", f"--work-tree={top}")
        arguments = (*repository, "check-ignore", "--no-index", "-z", "--stdin")
        try:
            output = run_git(top, *arguments, timeout_s=GIT_S_MAX, stdin=join_names(paths), environment=_ISOLATED)
        except GitFailed as error:
            if error.code == 1:  # it ignores none
                return set()
            raise UserError(f"cannot read the ignore rules: {error}") from None
        return {path.removeprefix("./") for path in split_names(output)}
