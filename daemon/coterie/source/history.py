"""Packs a source tree's git history, so that a job sees the repository as a fresh clone.

The history is stored in the tree's tar file as two entries under `.git`, where they cannot collide with source files:
`facts` (JSON) and `pack` (gitformat-pack). The user's configuration, credentials and hooks are not included.
"""

import io
import json
import os
import re
import tarfile
import tempfile
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO, Any, Final
from urllib.parse import urlsplit, urlunsplit

from coterie.source.git.git_command import GitFailed, query_git, run_git
from coterie.source.work_tree import WorkTree, WorkTreeRecorder
from coterie_protocols.errors import UserError

FACTS_ENTRY: Final = ".git/facts"
PACK_ENTRY: Final = ".git/pack"
COTERIE_REFS: Final = "refs/coterie/"
FILES: Final = "files"
COMMIT: Final = "commit"
MODULES: Final = "modules/"
REMOTE: Final = "remote"
LIMITED: Final = "limited"
TAGS: Final = "tags"
UNPUSHED: Final = "unpushed"
"""Ref names under COTERIE_REFS. Older releases ignore the names that they do not know.

- `files` is the work tree, including uncommitted changes.
- `modules/N/` has the same refs for the Nth submodule, plus its `commit`, `refs/heads/` and `refs/tags/`.
- `remote` is the newest commit that the remote has. A fetch can only deepen a history that reaches it.
- `limited` exists if the history was cut at a depth above 1, or if `tags` exists: all tags are included to that depth.
- `unpushed` exists if the remote is not known to have the commit on its branch or tag.
"""
LFS_PATHSPEC: Final = ":(attr:filter=lfs)"
"""The pathspec for files that Git LFS stores as pointers."""
HISTORY_BYTES_MAX: Final = 4 * 1024**3
GIT_S_MAX: Final = 300.0
UNPUSHED_COMMITS_MAX: Final = 100
"""With more unpushed commits than this, only the latest commit is included by default."""
SMALL_REPOSITORY_BYTES: Final = 32 * 1024**2
"""The size up to which a repository without a remote is always included completely."""
_EMPTY_ENV: Final[Mapping[str, str]] = {}
_SSH_URL: Final = re.compile(
    r"(?:ssh://)?git@([\w-]+(?:\.[\w-]+)+)(?::22(?=/))?[:/](?!\d+/)([^/:]+(?:/[^/:]+?)+?)(?:\.git)?/?"
)
"""The SSH URL of a repository on GitHub or a similar forge, which serves the same path over HTTPS."""
_NO_REPLACE_OBJECTS: Final = "--no-replace-objects"


@dataclass(frozen=True, slots=True)
class HistoryFacts:
    """The commit that a source tree is based on, and the ref that points to it.

    `refs` are the included branches and tags, and `origin` is the remote's URL. The parents of the commits in `shallow`
    are not in the pack.
    """

    commit: str
    ref: str
    origin: str
    refs: Mapping[str, str]
    shallow: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class AppendedHistory:
    """The result of `append_history`.

    `has_files` is true if the pack includes the tree's files. `skipped` lists the skipped paths, with reasons.
    """

    has_files: bool
    skipped: tuple[str, ...] = ()


def is_small(repository: Path) -> bool:
    """Return whether a repository is cheap to include completely."""
    if (repository / ".gitmodules").exists():  # the size excludes submodules
        return False
    counts = dict(line.split(": ", 1) for line in _query_git(repository, "count-objects", "--verbose").splitlines())
    return (int(counts.get("size", 0)) + int(counts.get("size-pack", 0))) * 1024 <= SMALL_REPOSITORY_BYTES


def append_history(
    tar: Path,
    repository: Path,
    depth: int,
    commit: str = "HEAD",
    ref: str | None = None,
    origin: str = "",
    add_extra: Callable[[Path, WorkTree, Mapping[str, str]], None] = lambda *_: None,
    value_files: Collection[str] = (),
    pushed_parents: Sequence[str] = (),
    tags: bool = False,
) -> AppendedHistory | None:
    """Append `depth` commits of the history of `commit`, and with `tags` of every tag, to its tree's tar file.

    A `depth` of 0 means all of every branch and tag. For a work tree, unpushed commits and uncommitted changes are
    included, except for changes to `value_files`. For a bare repository, `pushed_parents` are included: those of a
    commit that the remote does not have.

    `ref` is the commit's branch or tag, or empty for none, and defaults to the one that is checked out. `origin` is the
    remote's URL and defaults to the repository's. `add_extra` can add more entries to the tar file; it receives the
    recorded tree and the environment in which git can find its objects.

    Return None outside git and for a subdirectory of a repository. Raise UserError on failure.
    """
    inside, _, prefix = _query_git(repository, "rev-parse", "--is-inside-work-tree", "--show-prefix").partition("\n")
    if prefix:
        return None
    commit_id = _query_git(repository, "rev-parse", "--verify", "--quiet", f"{commit}^{{commit}}")
    branch = _query_git(repository, "symbolic-ref", "--quiet", "HEAD") if ref is None or not commit_id else ""
    if not commit_id:
        if commit != "HEAD" or not branch:
            return None
        _append(tar, HistoryFacts("", branch, origin or get_origin_url(repository), {}, ()), None)
        return AppendedHistory(has_files=False)
    ref = (branch or _find_exact_tag(repository, commit_id)) if ref is None else ref
    # Any tag of the commit can become the ref of a simulated event.
    refs = _list_tags(repository, "" if tags else commit_id) if depth else _list_branches_and_tags(repository)
    if ref:
        refs[ref] = (
            _query_git(repository, "rev-parse", "--verify", "--quiet", ref)
            if ref.startswith("refs/tags/")
            else commit_id
        )
    with (
        tempfile.TemporaryDirectory(prefix="objects-", dir=tar.parent) as staging_dir,
        TemporaryFile(dir=staging_dir) as pack,
    ):
        recorder = WorkTreeRecorder(Path(staging_dir), value_files)
        if inside == "true":
            tree = recorder.record(repository, commit_id)
            refs[f"{COTERIE_REFS}{REMOTE}"], ancestors = _find_unpushed(repository, commit_id)
            if ref and not _is_pushed(repository, ref, commit_id):
                refs[f"{COTERIE_REFS}{UNPUSHED}"] = commit_id
        else:
            tree, ancestors = recorder.record_commit(repository, commit_id), []
            if pushed_parents:
                refs[f"{COTERIE_REFS}{REMOTE}"], ancestors = pushed_parents[0], [commit_id, *pushed_parents]
        if depth > 1 or (depth and tags):
            ancestors += _list_recent_commits(tree, refs.values() if tags else (), depth)
            refs |= {f"{COTERIE_REFS}{name}": commit_id for name in ((LIMITED, TAGS) if tags else (LIMITED,))}
        refs |= dict(_list_tree_refs(tree, COTERIE_REFS, not depth))
        shallow = _pack_objects(tree, refs.values(), ancestors, not depth, recorder.environment, pack)
        _append(tar, HistoryFacts(commit_id, ref, origin or get_origin_url(repository), refs, shallow), pack)
        add_extra(tar, tree, recorder.environment)
    return AppendedHistory(True, tuple(recorder.skipped))


def _list_recent_commits(tree: WorkTree, other_tips: Iterable[str], depth: int) -> Iterator[str]:
    """Yield `depth` commits of the history of a tree, of each of its submodules, and of `other_tips`."""
    for module in _walk_modules(tree):
        stdin = "".join(f"{tip}\n" for tip in (module.commit, *(other_tips if module is tree else ())))
        tips = _run_git(module.directory, "rev-list", "--no-walk", "--stdin", stdin=stdin).split()  # it peels tags
        rows = map(str.split, _run_git(module.directory, "rev-list", "--parents", "--stdin", stdin=stdin).splitlines())
        for level in walk_levels({id_: ids for id_, *ids in rows}, set(tips), depth):
            yield from level


def walk_levels(parents: Mapping[str, Sequence[str]], tips: set[str], depth: int) -> Iterator[set[str]]:
    """Yield the commits at each depth from 1 to `depth`, as git counts it. End early after an empty level."""
    level, seen = tips, set[str]()
    yield level
    for _ in range(depth - 1):
        seen |= level
        yield (level := {parent for commit in level for parent in parents[commit]} - seen)
        if not level:
            return


def _find_unpushed(repository: Path, commit: str) -> tuple[str, list[str]]:
    """Return the newest ancestor of `commit` that the remote has, and the commits down to the remote's history.

    Return `commit` and no other commits if the remote has it, or has none of its recent ancestors.
    """
    walk = ("--boundary", f"--max-count={UNPUSHED_COMMITS_MAX + 1}", commit, "--not", "--remotes=origin")
    lines = _run_git(repository, "rev-list", *walk).split()
    pushed = [line[1:] for line in lines if line.startswith("-")]
    if not pushed or len(lines) - len(pushed) > UNPUSHED_COMMITS_MAX:
        return commit, []
    return pushed[-1], [line.removeprefix("-") for line in lines]


def _is_pushed(repository: Path, ref: str, commit: str) -> bool:
    """Return whether the remote's branch contains the commit. Git does not record which tags a remote has."""
    tracking_ref = ref.replace("refs/heads/", "refs/remotes/origin/", 1)
    return tracking_ref != ref and bool(_query_git(repository, "for-each-ref", f"--contains={commit}", tracking_ref))


def _list_tags(repository: Path, commit: str) -> dict[str, str]:
    """Return the tags of a commit, or all tags if `commit` is empty."""
    options = ("--format=%(refname) %(objectname)", *([f"--points-at={commit}"] if commit else ()))
    output = _run_git(repository, "for-each-ref", *options, "refs/tags")
    return dict(line.split(" ") for line in output.split("\n") if line)  # a name can contain Unicode line breaks


def _list_tree_refs(tree: WorkTree, prefix: str, full_history: bool) -> Iterator[tuple[str, str]]:
    """Yield the refs through which a checkout finds the files of a work tree and its submodules."""
    yield f"{prefix}{FILES}", tree.files
    for number, module in tree.modules.items():
        module_prefix = f"{prefix}{MODULES}{number}/"
        yield f"{module_prefix}{COMMIT}", module.commit
        for name, id_ in _list_branches_and_tags(module.directory).items() if full_history else ():
            yield f"{module_prefix}{name}", id_
        yield from _list_tree_refs(module, module_prefix, full_history)


def _pack_objects(
    tree: WorkTree,
    tips: Iterable[str],
    ancestors: Collection[str],
    full_history: bool,
    environment: Mapping[str, str],
    pack: IO[bytes],
) -> tuple[str, ...]:
    """Pack the tips and `ancestors`, or with `full_history` all ancestors. Return the shallow boundary."""
    revisions = sorted({tree.commit, *tips, *ancestors})
    missing_parents = {commit for module in _walk_modules(tree) for commit in _read_shallow_commits(module.directory)}
    if full_history:
        shallow = sorted(missing_parents)
        stdin = "".join(f"{line}\n" for line in (*(f"--shallow {commit}" for commit in shallow), *revisions))
        _run_git(
            tree.directory, "pack-objects", "--revs", "--stdout", "--quiet", stdin=stdin, out=pack, env=environment
        )
        return tuple(shallow)
    lines = "".join(f"{tip}\n" for tip in revisions)
    objects = _run_git(tree.directory, "rev-list", "--objects", "--no-walk", "--stdin", stdin=lines, env=environment)
    # Add the tips explicitly, because annotated tags are not among a commit's objects.
    _run_git(tree.directory, "pack-objects", "--stdout", "--quiet", stdin=objects + lines, out=pack, env=environment)
    commits = "".join(f"{commit}\n" for commit in (*ancestors, *(module.commit for module in _walk_modules(tree))))
    parents = _run_git(tree.directory, "rev-list", "--parents", "--no-walk", "--stdin", stdin=commits, env=environment)
    rows = map(str.split, parents.splitlines())
    packed = set(ancestors)
    return tuple(sorted({id_ for id_, *ids in rows if id_ in missing_parents or not packed.issuperset(ids)}))


def _walk_modules(tree: WorkTree) -> Iterator[WorkTree]:
    yield tree
    for module in tree.modules.values():
        yield from _walk_modules(module)


def _read_shallow_commits(repository: Path) -> list[str]:
    """Return the commits whose parents the repository does not have."""
    file = Path(_run_git(repository, "rev-parse", "--path-format=absolute", "--git-path", "shallow").removesuffix("\n"))
    return file.read_text().split() if file.exists() else []


def find_ref(repository: Path, requested: str) -> tuple[str, str]:
    """Return the full name and commit of a branch, tag or ref, or of HEAD if `requested` is empty.

    A remote-tracking branch is treated as a branch, and a commit ID has an empty name. Raise UserError if there is no
    match.
    """
    requested = requested or _query_git(repository, "symbolic-ref", "--quiet", "HEAD") or "HEAD"
    branch, tag = f"refs/heads/{requested}", f"refs/tags/{requested}"
    candidates = {requested: requested if requested.startswith("refs/") else ""}
    if not requested.startswith("refs/"):
        candidates = {branch: branch, f"refs/remotes/origin/{requested}": branch, tag: tag, **candidates}
    for revision, name in candidates.items():
        if commit := _query_git(repository, "rev-parse", "--verify", "--quiet", f"{revision}^{{commit}}"):
            return name, commit
    raise UserError(f"A branch or tag with the name '{requested}' could not be found")


def read_facts(data: bytes) -> HistoryFacts:
    """Parse the `facts` entry of a tar file."""
    fields: dict[str, Any] = json.loads(data)
    fields["shallow"] = tuple(fields["shallow"])
    return HistoryFacts(**fields)


def _append(tar: Path, facts: HistoryFacts, pack: IO[bytes] | None) -> None:
    """Append the `facts` and `pack` entries. A repository without commits has no pack."""
    size = pack.seek(0, os.SEEK_END) if pack else 0
    if size > HISTORY_BYTES_MAX:
        raise UserError(
            f"the repository's history is {size} bytes, which exceeds the limit of {HISTORY_BYTES_MAX}",
            "use fetch-depth 1 in the workflow's checkout step",
        )
    text = json.dumps(asdict(facts), sort_keys=True).encode()
    with tarfile.open(tar, "a", format=tarfile.PAX_FORMAT) as archive:
        for name, content, length in ((FACTS_ENTRY, io.BytesIO(text), len(text)), (PACK_ENTRY, pack, size)):
            if content:
                info = tarfile.TarInfo(name)
                info.size = length
                content.seek(0)
                archive.addfile(info, content)


def _list_branches_and_tags(repository: Path) -> dict[str, str]:
    """Return the remote's branches and all tags. Local-only branches are included as if they had been pushed."""
    kinds = ("refs/heads", "refs/remotes/origin", "refs/tags")
    output = _run_git(repository, "for-each-ref", "--format=%(objectname) %(refname)", *kinds)
    refs = {name: id_ for id_, name in (line.split(" ", 1) for line in output.split("\n") if line)}
    remote = {
        name.replace("refs/remotes/origin/", "refs/heads/"): id_
        for name, id_ in refs.items()
        if name.startswith("refs/remotes/") and name != "refs/remotes/origin/HEAD"
    }
    return {**{name: id_ for name, id_ in refs.items() if not name.startswith("refs/remotes/")}, **remote}


def _find_exact_tag(repository: Path, commit: str) -> str:
    tag = _query_git(repository, "describe", "--tags", "--exact-match", commit)
    return f"refs/tags/{tag}" if tag else ""


def get_origin_url(repository: Path) -> str:
    """Return the remote's URL without credentials."""
    url = _query_git(repository, "config", "--get", "remote.origin.url")
    if ssh_match := _SSH_URL.fullmatch(url):
        # Jobs have a token but not the user's SSH keys. A host without a dot is an alias in ~/.ssh/config, and does not
        # match.
        return f"https://{ssh_match[1]}/{ssh_match[2]}"
    if "://" not in url:
        from coterie.source.git.repository_names import (
            resolve_origin,  # lazy: the checkout helper does not need it
        )

        return resolve_origin(repository, url)
    parts = urlsplit(url)
    user, at, host = parts.netloc.rpartition("@")
    if parts.scheme == "ssh" and at:
        host = f"{user.partition(':')[0]}@{host}"
    path = parts.path.removesuffix(".git") if host == "github.com" else parts.path
    return urlunsplit((parts.scheme, host, path, "", ""))


def _query_git(repository: Path, *arguments: str) -> str:
    """Run git and return its output, or an empty string if it fails."""
    return query_git(repository, _NO_REPLACE_OBJECTS, *arguments, timeout_s=GIT_S_MAX)


def _run_git(
    repository: Path,
    *arguments: str,
    stdin: str = "",
    out: IO[bytes] | None = None,
    env: Mapping[str, str] = _EMPTY_ENV,
) -> str:
    try:
        return run_git(
            repository, _NO_REPLACE_OBJECTS, *arguments, timeout_s=GIT_S_MAX, stdin=stdin, out=out, environment=env
        )
    except GitFailed as error:
        raise UserError(
            f"cannot read the git repository {repository}: {error}", "run `git fsck` in that directory for details"
        ) from None
