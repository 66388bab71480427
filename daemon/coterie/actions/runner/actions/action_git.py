"""Runs Git for the repositories of actions: reads their refs, fetches commits into the cache and checks them out."""

import os
import re
import shutil
import tempfile
from collections.abc import Awaitable, Callable, Generator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

from coterie.actions.runner.actions.action_errors import ActionNotFound
from coterie.source.git.git_command import GitFailed, git
from coterie.source.git.git_view import LOCAL_CONFIG_ONLY_ENV, git_view
from coterie_protocols.formats.commit_ids import is_commit_id
from coterie_protocols.formats.ref_names import BRANCH_PREFIX, TAG_PREFIX, expand_ref
from coterie_protocols.workflow.syntax.action_reference import RepositoryAction

QUERY_S_MAX: Final = 30.0
FETCH_S_MAX: Final = 300.0
RETENTION_S: Final = 30 * 24 * 3600.0
"""How long an unused commit is retained. Pruning runs when another commit of the same repository is fetched."""
PUBLIC_COMMIT_MARKER: Final = "public"
STAGING_PREFIX: Final = ".fetch-"
_SHORT_COMMIT: Final = re.compile(r"[0-9a-f]{7,39}")
_UNADVERTISED: Final = "does not allow request for unadvertised object"
"""With protocol v0, a server may offer only the objects that refs name directly, which excludes a tag's commit."""


class MissingRef(GitFailed):
    """The server has answered, and has no such tag or branch."""


@dataclass(frozen=True, slots=True)
class LocalCommit:
    """A commit in a local repository.

    `ref` is the full ref or the commit ID that selected it, if that is known. `server` is the base URL at which its
    repository was looked up by name, if any.
    """

    git_dir: Path
    id: str
    ref: str
    server: str = ""


def _list_full_refs(action: RepositoryAction) -> list[str]:
    """Return the refs that `uses` can mean, preferring tags to branches as Git does. No ref can pose as a commit."""
    return [] if is_commit_id(action.ref) else expand_ref(action.ref, TAG_PREFIX, BRANCH_PREFIX)


async def resolve_local_ref(git_dir: Path, action: RepositoryAction) -> LocalCommit:
    """Resolve the action's ref in a mirror or a clone. Raise GitFailed or ActionNotFound on failure."""
    format_options = ("--format=%(refname) %(if)%(*objectname)%(then)%(*objectname)%(else)%(objectname)%(end)",)
    for ref in _list_full_refs(action):
        names = ref, re.sub(f"^{BRANCH_PREFIX}", "refs/remotes/origin/", ref)
        output = await git("--git-dir", str(git_dir), "for-each-ref", *format_options, *names, timeout_s=QUERY_S_MAX)
        commits = dict(line.split(" ", 1) for line in output.split("\n") if line)
        if commit := commits.get(names[0]) or commits.get(names[1]):
            return LocalCommit(git_dir, commit, ref)
    if not (is_commit_id(action.ref) or _SHORT_COMMIT.fullmatch(action.ref)):
        raise GitFailed(f"unable to find version `{action.ref}`")
    commit = await git(
        "--git-dir", str(git_dir), "rev-parse", "--verify", f"{action.ref}^{{commit}}", timeout_s=QUERY_S_MAX
    )
    _require_full_sha(action, commit.strip())
    return LocalCommit(git_dir, action.ref, action.ref)


def _require_full_sha(action: RepositoryAction, commit: str) -> None:
    if action.ref != commit:
        raise ActionNotFound(
            f"Unable to resolve action `{action}`, the provided ref `{action.ref}` is the shortened version of a "
            f"commit SHA, which is not supported. Please use the full commit SHA `{commit}` instead."
        )


async def resolve_remote_ref(url: str, action: RepositoryAction, env: Mapping[str, str] | None) -> tuple[str, str]:
    """Return the commit and the full ref that the action has at `url`. Raise GitFailed if that cannot be read."""
    refs = _list_full_refs(action)
    names = [name for ref in refs for name in (f"{ref}^{{}}", ref)] or ["HEAD"]  # a commit still needs access
    output = await git("ls-remote", url, *names, timeout_s=QUERY_S_MAX, base_env=env)
    if is_commit_id(action.ref):
        return action.ref, action.ref
    commits = {name: commit for commit, name in (line.split("\t", 1) for line in output.split("\n") if line)}
    for ref in refs:
        if ref in commits:
            return commits.get(f"{ref}^{{}}", commits[ref]), ref
    if _SHORT_COMMIT.fullmatch(action.ref):
        raise ActionNotFound(
            f"Unable to resolve action `{action}`, the provided ref `{action.ref}` is not a tag or branch. "
            "Shortened commit SHAs are not supported; please use the full commit SHA instead."
        )
    raise MissingRef(f"unable to find version `{action.ref}`")


async def fetch_once(
    url: str,
    commit: str,
    cache_dir: Path,
    build_environment: Callable[[], Awaitable[Mapping[str, str] | None]],
    is_public: bool = False,
) -> Path:
    """Fetch a commit atomically unless it is cached, and return its Git directory. The first of a race wins."""
    git_dir = cache_dir / f"{commit}.git"
    if not git_dir.exists():
        # lazy: most jobs fetch nothing
        from coterie.actions.runner.job_helpers.git.git_program import build_init_options

        env = await build_environment()
        with _stage_directory(git_dir) as staging_dir:
            options = build_init_options(commit)
            await git("init", "--quiet", "--bare", *options, str(staging_dir), timeout_s=QUERY_S_MAX, base_env=env)
            await _fetch_commit(staging_dir, url, commit, env)
            if is_public:
                (staging_dir / PUBLIC_COMMIT_MARKER).write_text(url)
        _prune_unused(cache_dir)
    os.utime(git_dir)
    return git_dir


async def _fetch_commit(git_dir: Path, url: str, commit: str, env: Mapping[str, str] | None) -> None:
    """Fetch a commit, with its history only if necessary. Raise GitFailed on failure."""
    run = partial(git, "--git-dir", str(git_dir), timeout_s=FETCH_S_MAX, base_env=env)
    try:
        await run("fetch", "--quiet", "--depth=1", url, commit)
    except GitFailed as error:
        if _UNADVERTISED not in str(error):
            raise
        await run("fetch", "--quiet", url, "+refs/heads/*:refs/heads/*", "+refs/tags/*:refs/tags/*")
        await run("cat-file", "-e", f"{commit}^{{commit}}")


@contextmanager
def _stage_directory(directory: Path) -> Generator[Path]:
    """Yield a staging directory that is renamed to `directory` on success, unless `directory` exists by then."""
    directory.parent.mkdir(parents=True, exist_ok=True)
    staging_dir = Path(tempfile.mkdtemp(prefix=STAGING_PREFIX, dir=directory.parent))
    try:
        yield staging_dir
        try:
            staging_dir.rename(directory)
        except OSError:
            if not directory.exists():
                raise
    finally:
        if staging_dir.exists():
            shutil.rmtree(staging_dir)


def _prune_unused(cache_dir: Path) -> None:
    """Remove a repository's commits that were last used more than `RETENTION_S` before the most recent one."""
    last_used = {git_dir: git_dir.stat().st_mtime for git_dir in cache_dir.glob("*.git")}
    for git_dir, used_at in last_used.items():
        if used_at < max(last_used.values()) - RETENTION_S:
            shutil.rmtree(git_dir)


async def check_out(commit: LocalCommit, dest: Path) -> None:
    """Check out a commit into the empty directory `dest`, without running filters."""
    index = dest.with_name(f"{dest.name}.index")
    command = ("checkout", "--force", commit.id, "--", ".")
    try:
        with git_view(commit.git_dir) as view:
            location_options = ("--git-dir", str(view), "--work-tree", str(dest))
            await git(
                *location_options,
                *command,
                timeout_s=FETCH_S_MAX,
                env={**LOCAL_CONFIG_ONLY_ENV, "GIT_INDEX_FILE": str(index)},
            )
    finally:
        index.unlink(missing_ok=True)
