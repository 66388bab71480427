"""Lays out a submitted repository as a fetch by GitHub's action would: its objects, its refs, its files as they lay
there, and the repositories in it.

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
echo "Nothing can be pushed: the repository has no remote where it was submitted" >&2
exit 1
"""


def init(git: Git, commit: str) -> None:
    """Makes a repository whose ids are of the same kind as `commit`."""
    # Older versions of git do not know the option, and repositories with other ids are rare.
    kind = ["--object-format=sha256"] if len(commit) == SHA256_CHARS else []
    git.run("-c", "init.defaultBranch=main", "init", "--quiet", *kind)
    git.run("config", "gc.auto", "0")


def take_pack(git: Git, pack: Path, shallow: Iterable[str]) -> None:
    """Gives a new repository the objects that came along; `shallow` are the commits whose parents did not."""
    place = _packs(git) / f"{_PACK}.pack"
    shutil.move(pack, place)
    git.run("index-pack", str(place))
    _write_shallow(git, shallow)


def take_refs(git: Git, commit: str, refs: Mapping[str, str], shallow: Iterable[str], depth: int) -> None:
    """Makes the refs; where `depth` is not 0, nobody sees more than so many commits of them and of `commit`."""
    lines = "".join(f"create {name} {id_}\n" for name, id_ in refs.items())
    git.run("update-ref", "--stdin", stdin=lines)
    if depth:
        _write_shallow(git, {*shallow, *_last(git, {commit, *refs.values()}, depth)})


def fetched(refs: Mapping[str, str], ref: str, commit: str, depth: int, tags: bool) -> dict[str, str]:
    """The refs that a checkout has: all branches and tags without a `depth`, else the one that was asked for."""
    found = {name: id_ for name, id_ in refs.items() if name.startswith("refs/tags/") and (tags or not depth)}
    if not depth:
        found |= {remote_ref(name): id_ for name, id_ in refs.items() if name.startswith("refs/heads/")}
    if ref.startswith("refs/tags/"):
        found[ref] = refs[ref]
    elif ref:
        found[remote_ref(ref)] = commit
    return found


def remote_ref(ref: str) -> str:
    """The name that a ref of the remote has here."""
    return ref.replace("refs/heads/", "refs/remotes/origin/").replace("refs/pull/", "refs/remotes/pull/")


def depth_at_remote(git: Git, commit: str, ours: Mapping[str, str]) -> int:
    """The depth at which the history ends at a commit that the remote has: only there can a fetch go on."""
    if REMOTE not in ours:
        return 0
    return int(git.run("rev-list", "--count", commit, f"^{ours[REMOTE]}")) + 1


def make_origin(git: Git, refs: Mapping[str, str]) -> None:
    """Gives a repository without a remote one that has all that came along, so that steps can fetch from it."""
    origin = Git(git.folder / _ORIGIN)
    origin.folder.mkdir()
    kind = git.run("rev-parse", "--show-object-format").strip()
    origin.run("init", "--quiet", "--bare", *(["--object-format=sha256"] if kind == "sha256" else []))
    (origin.folder / "objects" / "info" / "alternates").write_text("../../objects\n")
    lines = (f"create {name} {id_}\n" for name, id_ in refs.items() if name.startswith(("refs/heads/", "refs/tags/")))
    origin.run("update-ref", "--stdin", stdin="".join(lines))
    origin.run("config", "uploadpack.allowAnySHA1InWant", "true")  # GitHub gives any commit of its branches
    hook = origin.folder / "hooks" / "pre-receive"
    hook.parent.mkdir(exist_ok=True)
    hook.write_text(_NO_PUSH)
    hook.chmod(0o755)
    git.run("config", "--global", "--add", "safe.directory", str(origin.folder))
    git.run("remote", "add", "origin", _ORIGIN)


def write_files(git: Git, files: str) -> None:
    """Writes the files of a tree; where they are not those of HEAD, git sees changes."""
    git.run("read-tree", "--reset", "-u", files)
    git.run("read-tree", "-m", "HEAD")  # unlike `reset` it looks at no file again


def place_modules(git: Git, refs: Mapping[str, str], shallow: Iterable[str], depth: int, wanted: str) -> list[str]:
    """Lays out the repositories within this one, and returns the paths of submodules that did not come along.

    `refs` are those below its own name. `wanted` is the action's input `submodules`: "true", "recursive" or "". A
    repository that was never added is no submodule, and comes along like any other file.
    """
    committed = {*links_in(git.run("ls-files", "--stage", "-z"))}
    placed, missing = [], []
    for number, name in enumerate(links_in(git.run("ls-tree", "-r", "-z", refs[FILES]))):
        if name in committed and not wanted:
            continue
        inside = dict(_below(refs, f"{MODULES}{number}/"))
        if COMMIT not in inside:
            missing.append(name)
            continue
        module = Git(git.folder / name)
        _place(git, module, inside, shallow, depth)
        deeper = place_modules(module, inside, shallow, depth, "" if wanted == "true" else wanted)
        if deeper:
            update_modules(module, deeper, depth, wanted)
        placed += [name] if name in committed else []
    if placed:
        git.run("submodule", "init", "--", *placed)
        git.run("submodule", "sync", "--", *placed)
        git.run("submodule", "absorbgitdirs", "--", *placed)
    return missing


def update_modules(git: Git, names: Iterable[str], depth: int, wanted: str) -> None:
    """Fetches submodules from where `.gitmodules` says; without `names` all of them. Raises UserError."""
    recursive = ["--recursive"] if wanted == "recursive" else []
    shallow = [f"--depth={depth}"] if depth else []
    git.run("submodule", "sync", *recursive)
    update = ("submodule", "update", "--init", "--force", *shallow, *recursive, "--", *names)
    try:
        git.run("-c", "protocol.version=2", *update)
    except UserError as error:
        raise UserError(
            "Submodules cannot be fetched. Those of the submitted commit come along where they are checked out: "
            f"git submodule update --init\n{error}"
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
    """The commits that are `depth` deep and have parents, which nobody is to see."""
    commits = "".join(f"{tip}\n" for tip in tips)
    level = _parents(git, commits, "--no-walk")
    parents = level if depth == 1 else _parents(git, commits)
    seen: set[str] = set()
    found = set(level)
    for _ in range(depth - 1):
        seen |= found
        found = {parent for commit in found for parent in parents[commit]} - seen
        if not found:
            break
    return {commit for commit in found if parents[commit]}


def _parents(git: Git, tips: str, *walk: str) -> dict[str, list[str]]:
    """The parents of the commits, and without `--no-walk` of all that were before them."""
    lines = git.run("rev-list", "--parents", *walk, "--stdin", stdin=tips).splitlines() if tips else []
    return {line.split()[0]: line.split()[1:] for line in lines}
