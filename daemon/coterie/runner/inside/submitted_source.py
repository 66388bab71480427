"""Recreates a submitted repository as actions/checkout would fetch it: objects, refs, working tree and submodules.

Source: actions/checkout, src/{ref-helper,git-command-manager}.ts; gitrepository-layout(5).
"""

import os
import shutil
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Final

from coterie.runner.inside.git_program import Git
from coterie.source.history import COMMIT, FILES, MODULES, REMOTE
from coterie.source.work_tree import links_in
from coterie_protocols.errors import UserError

SHA256_CHARS: Final = 64
_PACK: Final = "pack-submitted"
_ORIGIN: Final = ".git/origin.git"
_NO_PUSH: Final = """#!/bin/sh
echo "cannot push: the submitted repository has no remote" >&2
exit 1
"""


def init(git: Git, commit: str) -> None:
    """Initialize a repository with the same object format as `commit`."""
    # Pass the option only for SHA-256, which is rare, because older versions of Git do not support it.
    kind = ["--object-format=sha256"] if len(commit) == SHA256_CHARS else []
    git.run("-c", "init.defaultBranch=main", "init", "--quiet", *kind)
    git.run("config", "gc.auto", "0")


def take_pack(git: Git, pack: Path, shallow: Iterable[str]) -> None:
    """Import the submitted objects into a new repository. `shallow` lists the commits whose parents were omitted."""
    pack_path = _packs(git) / f"{_PACK}.pack"
    shutil.move(pack, pack_path)
    git.run("index-pack", str(pack_path))
    _write_shallow(git, shallow)


def take_refs(git: Git, commit: str, refs: Mapping[str, str], shallow: Iterable[str], depth: int) -> None:
    """Create the refs. If `depth` is not 0, limit their history and that of `commit` to that many commits."""
    lines = "".join(f"create {name} {id_}\n" for name, id_ in refs.items())
    git.run("update-ref", "--stdin", stdin=lines)
    if depth:
        _write_shallow(git, {*shallow, *_last(git, {commit, *refs.values()}, depth)})


def fetched(refs: Mapping[str, str], ref: str, commit: str, depth: int, tags: bool) -> dict[str, str]:
    """Return the refs that a checkout has: all branches and tags if `depth` is 0, otherwise the requested ref."""
    selected = {name: id_ for name, id_ in refs.items() if name.startswith("refs/tags/") and (tags or not depth)}
    if not depth:
        selected |= {remote_ref(name): id_ for name, id_ in refs.items() if name.startswith("refs/heads/")}
    if ref.startswith("refs/tags/"):
        selected[ref] = refs[ref]
    elif ref:
        selected[remote_ref(ref)] = commit
    return selected


def remote_ref(ref: str) -> str:
    """Return the remote-tracking name of a ref."""
    return ref.replace("refs/heads/", "refs/remotes/origin/").replace("refs/pull/", "refs/remotes/pull/")


def depth_at_remote(git: Git, commit: str, internal_refs: Mapping[str, str]) -> int:
    """Return the depth at which the history reaches a commit that the remote has, so that a fetch can deepen it."""
    if REMOTE not in internal_refs:
        return 0
    return int(git.run("rev-list", "--count", commit, f"^{internal_refs[REMOTE]}")) + 1


def make_origin(git: Git, refs: Mapping[str, str]) -> None:
    """Give a repository without a remote a local `origin` with the submitted refs, so that steps can fetch."""
    origin = Git(git.folder / _ORIGIN)
    origin.folder.mkdir()
    kind = git.run("rev-parse", "--show-object-format").strip()
    origin.run("init", "--quiet", "--bare", *(["--object-format=sha256"] if kind == "sha256" else []))
    (origin.folder / "objects" / "info" / "alternates").write_text("../../objects\n")
    lines = (f"create {name} {id_}\n" for name, id_ in refs.items() if name.startswith(("refs/heads/", "refs/tags/")))
    origin.run("update-ref", "--stdin", stdin="".join(lines))
    origin.run("config", "uploadpack.allowAnySHA1InWant", "true")  # GitHub serves any reachable commit
    hook = origin.folder / "hooks" / "pre-receive"
    hook.parent.mkdir(exist_ok=True)
    hook.write_text(_NO_PUSH)
    hook.chmod(0o755)
    git.run("config", "--global", "--add", "safe.directory", str(origin.folder))
    git.run("remote", "add", "origin", _ORIGIN)


def write_files(git: Git, files: str) -> None:
    """Write the tree `files` to the working directory. Differences from HEAD appear as uncommitted changes."""
    git.run("read-tree", "--reset", "-u", files)
    git.run("read-tree", "-m", "HEAD")  # unlike `reset`, this does not rescan the files


def place_modules(git: Git, refs: Mapping[str, str], shallow: Iterable[str], depth: int, mode: str) -> list[str]:
    """Check out the nested repositories and return the paths of the submodules that were not submitted.

    `refs` holds the refs under this repository's prefix. `mode` is the action's `submodules` input: "true", "recursive"
    or "". A nested repository that was never added is not a submodule, and is always checked out.
    """
    committed = {*links_in(git.run("ls-files", "--stage", "-z"))}
    checked_out, missing = [], []
    for number, name in enumerate(links_in(git.run("ls-tree", "-r", "-z", refs[FILES]))):
        if name in committed and not mode:
            continue
        module_refs = dict(_below(refs, f"{MODULES}{number}/"))
        if COMMIT not in module_refs:
            missing.append(name)
            continue
        module = Git(git.folder / name)
        _place(git, module, module_refs, shallow, depth)
        nested_missing = place_modules(module, module_refs, shallow, depth, "" if mode == "true" else mode)
        if nested_missing:
            update_modules(module, nested_missing, depth, mode)
        checked_out += [name] if name in committed else []
    if checked_out:
        git.run("submodule", "init", "--", *checked_out)
        git.run("submodule", "sync", "--", *checked_out)
        git.run("submodule", "absorbgitdirs", "--", *checked_out)
    return missing


def update_modules(git: Git, names: Iterable[str], depth: int, mode: str) -> None:
    """Fetch the named submodules, or all, from their URLs in `.gitmodules`. Raise UserError on failure."""
    recursive = ["--recursive"] if mode == "recursive" else []
    shallow = [f"--depth={depth}"] if depth else []
    git.run("submodule", "sync", *recursive)
    update = ("submodule", "update", "--init", "--force", *shallow, *recursive, "--", *names)
    try:
        git.run("-c", "protocol.version=2", *update)
    except UserError as error:
        raise UserError(
            "cannot fetch submodules. To include them in the submission, check them out first: git submodule "
            f"update --init\n{error}"
        ) from None


def _place(git: Git, module: Git, refs: Mapping[str, str], shallow: Iterable[str], depth: int) -> None:
    commit = refs[COMMIT]
    init(module, commit)
    for file in _packs(git).glob(f"{_PACK}.*"):
        os.link(file, _packs(module) / file.name)
    _write_shallow(module, shallow)
    branches_and_tags = {name: id_ for name, id_ in refs.items() if name.startswith("refs/")}
    module.run("config", "remote.origin.fetch", "+refs/heads/*:refs/remotes/origin/*")
    module.run("update-ref", "--no-deref", "HEAD", commit)
    take_refs(module, commit, fetched(branches_and_tags, "", commit, depth, tags=False), shallow, depth)
    write_files(module, refs[FILES])


def _below(refs: Mapping[str, str], prefix: str) -> Iterator[tuple[str, str]]:
    return ((name.removeprefix(prefix), id_) for name, id_ in refs.items() if name.startswith(prefix))


def _packs(git: Git) -> Path:
    return git.folder / ".git" / "objects" / "pack"


def _write_shallow(git: Git, commits: Iterable[str]) -> None:
    lines = "".join(f"{commit}\n" for commit in sorted(commits))
    if lines:
        (git.folder / ".git" / "shallow").write_text(lines)


def _last(git: Git, tips: Iterable[str], depth: int) -> set[str]:
    """Return the commits at `depth` that have parents, which form the shallow boundary."""
    commits = "".join(f"{tip}\n" for tip in tips)
    level = _parents(git, commits, "--no-walk")
    parents = level if depth == 1 else _parents(git, commits)
    seen: set[str] = set()
    current_level = set(level)
    for _ in range(depth - 1):
        seen |= current_level
        current_level = {parent for commit in current_level for parent in parents[commit]} - seen
        if not current_level:
            break
    return {commit for commit in current_level if parents[commit]}


def _parents(git: Git, tips: str, *walk: str) -> dict[str, list[str]]:
    """Return the parents of each commit in `tips` and, without `--no-walk`, of all their ancestors."""
    lines = git.run("rev-list", "--parents", *walk, "--stdin", stdin=tips).splitlines() if tips else []
    return {line.split()[0]: line.split()[1:] for line in lines}
