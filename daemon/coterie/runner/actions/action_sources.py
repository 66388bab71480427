"""Finds the actions of other repositories: in a folder named by hand, a git mirror, or at their git URL.

What came from a URL is kept below `cache`, one bare repository for each commit:

    cache/owner/name/<commit>.git    made aside and renamed, hence whole; never changed
    cache/owner/name/refs/<ref>      which commit a tag or branch was, for times without a network
"""

import os
import re
import shutil
import tempfile
from collections.abc import Callable, Generator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final
from urllib.parse import quote

import trio

from coterie.sandbox.untrusted_files import place_folder
from coterie.source.git.git_command import GitFailed, git
from coterie.source.git.git_view import OURS_ALONE, git_view
from coterie_protocols.workflow.action_reference import RepositoryAction

LOOK_S_MAX: Final = 30.0
FETCH_S_MAX: Final = 300.0
KEPT_S: Final = 30 * 24 * 3600.0
"""The time for which an unused commit is kept, counted when another one of its repository is fetched."""
_COMMIT: Final = re.compile(r"[0-9a-f]{40}")
_SHORT_COMMIT: Final = re.compile(r"[0-9a-f]{7,39}")
_NAME: Final = re.compile(r"(?!\.\.?$)[\w.-]+", re.ASCII)
_REF: Final = re.compile(r"(?!-)[\w./+#-]+")
_NO_NETWORK: Final = re.compile(
    "Could not resolve|Couldn't connect|Failed to connect|Connection (?:refused|timed out|reset)|Network is unreachable"
    "|No route to host|git took more than",
)
"""Git's messages without a network, as opposed to those of a server."""
_UNFINISHED: Final = ".fetch-"


class ActionNotFound(Exception):
    """An action that a job needs cannot be had; the text says what would help."""


class ActionOutOfReach(ActionNotFound):
    """There may be such an action, but nobody can be asked for it now."""


@dataclass(frozen=True, slots=True)
class _Commit:
    """A commit in a repository on this machine."""

    git_dir: Path
    id: str


@dataclass(frozen=True, slots=True)
class ActionSources:
    """`overrides` map `owner/name@ref` to folders. `mirrors` holds git repositories as owner/name or owner/name.git.

    `url` is what `/owner/name` is added to; without it, or without a `cache`, nothing is fetched. `runner_dir` has the
    runner program for `coterie/runner`.
    """

    overrides: Mapping[str, Path] = field(default_factory=dict[str, Path])
    mirrors: Path | None = None
    url: str = ""
    cache: Path | None = None
    runner_dir: Path | None = None

    def override(self, action: RepositoryAction) -> Path | None:
        """The folder that stands for the action's repository."""
        wanted = f"{action.repository.lower()}@{action.ref}"
        for name, folder in self.overrides.items():
            repository, _, ref = name.removeprefix("https://github.com/").partition("@")
            if f"{repository.lower()}@{ref}" == wanted:
                return folder
        return None

    async def lay_out(
        self, action: RepositoryAction, folder: Path, write: Callable[[str], None], aside: Path | None = None
    ) -> Path:
        """Puts the files of the action's repository below `folder`, where steps can use and change them; answers where.

        `folder` is free of links, unless a step has been there; `aside` is a folder on the same disk that no step
        reaches, where steps may be at work in `folder`. Raises ActionNotFound.
        """
        if not (_NAME.fullmatch(action.owner) and _NAME.fullmatch(action.name) and _REF.fullmatch(action.ref)):
            raise ActionNotFound(f"Unable to resolve action `{action}`: no such name can be")
        dest = folder / action.owner / action.name / quote(action.ref, safe="")
        if dest.resolve() == dest and dest.exists():
            return dest
        if aside is None:
            os.makedirs(folder, exist_ok=True)
        with tempfile.TemporaryDirectory(prefix=_UNFINISHED, dir=aside or folder, ignore_cleanup_errors=True) as made:
            await self._make(action, Path(made) / "it", write)
            try:
                place_folder(Path(made) / "it", folder, dest.relative_to(folder).parts)
            except (NotADirectoryError, FileNotFoundError):
                raise ActionNotFound(
                    f"Unable to lay out action `{action}`: a step has put something else in the place of {dest}"
                ) from None
        return dest

    async def _make(self, action: RepositoryAction, new: Path, write: Callable[[str], None]) -> None:
        """Writes the files into a new folder."""
        override = self.override(action)
        if override is not None:
            write(f"Use '{override}' as action repository '{action.repository}@{action.ref}'")
            await trio.to_thread.run_sync(_copy, override, new)
            return
        commit = await self._commit(action, write)
        write(f"Download action repository '{action.repository}@{action.ref}' (SHA:{commit.id})")
        try:
            os.mkdir(new)
            await _check_out(commit, new)
        except GitFailed as error:
            raise ActionNotFound(f"Unable to read action `{action}`: {error}") from None

    async def _commit(self, action: RepositoryAction, write: Callable[[str], None]) -> _Commit:
        mirror = self.mirror(action.owner, action.name)
        if mirror is not None:
            try:
                return _Commit(mirror, await _resolve(mirror, action))
            except GitFailed as error:
                raise ActionNotFound(f"Unable to resolve action `{action}` in {mirror}: {error}") from None
        if not self.url or self.cache is None:
            raise ActionNotFound(
                f"Unable to resolve action `{action}`: it is neither built in nor in a mirror on this peer, and "
                f"actions are not fetched here. {_hint(action)}"
            )
        return await self._fetched(action, self.cache / action.owner.lower() / action.name.lower(), write)

    def mirror(self, owner: str, name: str) -> Path | None:
        """The git directory of a repository among the mirrors. The names may come from a workflow as they are."""
        if self.mirrors is None or not (_NAME.fullmatch(owner) and _NAME.fullmatch(name)):
            return None
        for folder in (f"{name}.git", name):
            place = self.mirrors / owner / folder
            if (place / ".git").exists():
                return place / ".git"
            if (place / "HEAD").exists():
                return place
        return None

    async def _fetched(self, action: RepositoryAction, kept: Path, write: Callable[[str], None]) -> _Commit:
        url = f"{self.url.rstrip('/')}/{action.repository}"
        remembered = kept / "refs" / quote(action.ref, safe="")
        try:
            commit = await _ask(url, action)
        except GitFailed as error:
            if not remembered.exists():
                raise _not_had(f"Unable to resolve action `{action}`: {error}", action) from None
            commit = remembered.read_text().strip()
            write(f"##[warning]{url} cannot be reached ({error}): using '{action}' as it was when last fetched")
        git_dir = kept / f"{commit}.git"
        if not git_dir.exists():
            try:
                await _fetch(url, commit, git_dir)
            except GitFailed as error:
                raise _not_had(f"Unable to fetch action `{action}`: {error}", action) from None
            _forget_unused(kept)
        os.utime(git_dir)
        _remember(remembered, commit)
        return _Commit(git_dir, commit)

    def clean(self, now_s: float) -> None:
        """Removes what fetches left that were killed; younger ones may be another daemon's. `now_s` is Unix time."""
        if self.cache is None or not self.cache.is_dir():
            return
        for leftover in self.cache.glob(f"*/*/{_UNFINISHED}*"):
            if leftover.stat().st_mtime < now_s - 2 * FETCH_S_MAX:
                shutil.rmtree(leftover)


def _not_had(message: str, action: RepositoryAction) -> ActionNotFound:
    kind = ActionOutOfReach if _NO_NETWORK.search(message) else ActionNotFound
    return kind(f"{message}. {_hint(action)}")


def _hint(action: RepositoryAction) -> str:
    return (
        f"Name a folder that stands for it: workflow run --action {action.repository}@{action.ref}=FOLDER, "
        "or action_overrides in a daemon's settings"
    )


async def _resolve(git_dir: Path, action: RepositoryAction) -> str:
    """The commit that a ref stands for: a tag before a branch, as in git. Raises GitFailed, ActionNotFound."""
    listed = ("--format=%(refname) %(if)%(*objectname)%(then)%(*objectname)%(else)%(objectname)%(end)",)
    names = [f"refs/{kind}/{action.ref}" for kind in ("tags", "heads", "remotes/origin")]
    found = await git("--git-dir", str(git_dir), "for-each-ref", *listed, *names, timeout_s=LOOK_S_MAX)
    commits = dict(line.split(" ", 1) for line in found.splitlines())
    named = next((commits[name] for name in names if name in commits), None)
    if named is not None:
        return named
    if not (_COMMIT.fullmatch(action.ref) or _SHORT_COMMIT.fullmatch(action.ref)):
        raise GitFailed(f"unable to find version `{action.ref}`")
    commit = await git(
        "--git-dir", str(git_dir), "rev-parse", "--verify", f"{action.ref}^{{commit}}", timeout_s=LOOK_S_MAX
    )
    _check_length(action, commit.strip())
    return commit.strip()


def _check_length(action: RepositoryAction, commit: str) -> None:
    if action.ref != commit:
        raise ActionNotFound(
            f"Unable to resolve action `{action}`, the provided ref `{action.ref}` is the shortened version of a "
            f"commit SHA, which is not supported. Please use the full commit SHA `{commit}` instead."
        )


async def _ask(url: str, action: RepositoryAction) -> str:
    """Resolves the name at a URL."""
    if _COMMIT.fullmatch(action.ref):
        await trio.lowlevel.checkpoint()
        return action.ref
    names = [f"refs/tags/{action.ref}^{{}}", f"refs/tags/{action.ref}", f"refs/heads/{action.ref}"]
    found = await git("ls-remote", url, *names, timeout_s=LOOK_S_MAX)
    commits = {name: commit for commit, name in (line.split("\t", 1) for line in found.splitlines())}
    named = next((commits[name] for name in names if name in commits), None)
    if named is not None:
        return named
    if _SHORT_COMMIT.fullmatch(action.ref):
        raise ActionNotFound(
            f"Unable to resolve action `{action}`, the provided ref `{action.ref}` is no tag or branch; if it is the "
            "shortened version of a commit SHA, which is not supported, please use the full commit SHA instead."
        )
    raise GitFailed(f"unable to find version `{action.ref}`")


async def _fetch(url: str, commit: str, git_dir: Path) -> None:
    """Makes `git_dir` whole or not at all. Others may do the same at the same time: the first to end counts."""
    with _made_aside(git_dir) as aside:
        await git("init", "--quiet", "--bare", str(aside), timeout_s=LOOK_S_MAX)
        await git("--git-dir", str(aside), "fetch", "--quiet", "--depth=1", url, commit, timeout_s=FETCH_S_MAX)


@contextmanager
def _made_aside(folder: Path) -> Generator[Path]:
    """A new folder that takes the place of `folder` if all goes well, and if that is not there by then."""
    folder.parent.mkdir(parents=True, exist_ok=True)
    aside = Path(tempfile.mkdtemp(prefix=_UNFINISHED, dir=folder.parent))
    try:
        yield aside
        try:
            aside.rename(folder)
        except OSError:
            if not folder.exists():
                raise
    finally:
        if aside.exists():
            shutil.rmtree(aside)


def _forget_unused(kept: Path) -> None:
    """Removes the commits of a repository that nobody has used since long before the newest one came."""
    used = {git_dir: git_dir.stat().st_mtime for git_dir in kept.glob("*.git")}
    for git_dir, when in used.items():
        if when < max(used.values()) - KEPT_S:
            shutil.rmtree(git_dir)


def _remember(file: Path, commit: str) -> None:
    file.parent.mkdir(exist_ok=True)
    aside = file.with_name(f"{_UNFINISHED}{os.getpid()}-{file.name}")
    aside.write_text(commit)
    aside.replace(file)


def _copy(folder: Path, dest: Path) -> None:
    """Copies a folder without its history. Raises ActionNotFound."""
    if not folder.is_dir():
        raise ActionNotFound(f"There is no folder {folder}, which is to stand for an action")
    if dest.is_relative_to(folder.resolve()):
        raise ActionNotFound(f"The folder {folder} cannot stand for an action: this job works inside of it")
    try:
        shutil.copytree(folder, dest, symlinks=True, dirs_exist_ok=True, ignore=shutil.ignore_patterns(".git"))
    except (OSError, shutil.Error) as error:
        raise ActionNotFound(f"Unable to copy {folder}, which is to stand for an action: {error}") from None


async def _check_out(commit: _Commit, dest: Path) -> None:
    """Writes the files of a commit into the empty folder `dest`, without filters."""
    index = dest.with_name(f"{dest.name}.index")
    what = ("checkout", "--force", commit.id, "--", ".")
    try:
        with git_view(commit.git_dir) as view:
            where = ("--git-dir", str(view), "--work-tree", str(dest))
            await git(*where, *what, timeout_s=FETCH_S_MAX, env={**OURS_ALONE, "GIT_INDEX_FILE": str(index)})
    finally:
        index.unlink(missing_ok=True)
