"""Recreates a submitted repository as actions/checkout would fetch it: objects, refs, working tree and submodules.

Source: actions/checkout, src/{ref-helper,git-command-manager}.ts; gitrepository-layout(5).
"""

import os
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Final

from coterie.actions.runner.job_helpers.git.git_program import Git, build_init_options, is_sha256
from coterie.source.extraction import unpack_pack
from coterie.source.history import COMMIT, FILES, MODULES, REMOTE, walk_levels
from coterie.source.work_tree import parse_gitlinks
from coterie_protocols.errors import UserError

_PACK: Final = "pack-submitted"
_ORIGIN: Final = ".git/origin.git"
_ORIGIN_CONFIG: Final = "[core]\nrepositoryFormatVersion = {}\nbare = true\n[uploadpack]\nallowAnySHA1InWant = true\n"
"""The configuration of a local `origin`. Like GitHub, it serves any commit."""
_PUBLIC_REFS: Final = ("refs/heads/", "refs/tags/", "refs/pull/")
_REJECT_PUSH_HOOK: Final = """#!/bin/sh
echo "cannot push: the submitted repository has no remote" >&2
echo "jobs can push to a repository after 'coterie repository add', or with the setting github.job_tokens" >&2
exit 1
"""


def init(git: Git, commit: str) -> None:
    """Initialize a repository with the same object format as `commit`."""
    git.run("-c", "init.defaultBranch=main", "init", "--quiet", *build_init_options(commit))
    git.run("config", "gc.auto", "0")


def adopt_object_format(git: Git, commit: str) -> None:
    """Give an empty SHA-1 repository the object format of `commit`, which `git init` refuses to do."""
    if is_sha256(commit):
        git.run("config", "core.repositoryFormatVersion", "1")
        git.run("config", "extensions.objectFormat", "sha256")


def import_pack(git: Git, archive: Path, shallow: Iterable[str], index: Callable[[Path], bool] | None = None) -> None:
    """Import a source tree's objects into a new repository. `shallow` lists the commits whose parents were omitted.

    `index` tries to write the pack's index more quickly than git.
    """
    pack_path = _get_pack_dir(git) / f"{_PACK}.pack"
    unpack_pack(archive, pack_path)
    if index is None or not index(pack_path):
        git.run("index-pack", str(pack_path))
    _write_shallow(git, shallow)


def import_refs(git: Git, commit: str, refs: Mapping[str, str], shallow: Iterable[str], depth: int) -> None:
    """Create the refs. If `depth` is not 0, limit the history of the refs and of `commit` to `depth` commits."""
    lines = "".join(f"create {name} {id_}\n" for name, id_ in refs.items())
    git.run("update-ref", "--stdin", stdin=lines)
    if depth:
        _write_shallow(git, {*shallow, *_find_shallow_boundary(git, {commit, *refs.values()}, depth)})


def select_fetched_refs(refs: Mapping[str, str], ref: str, commit: str, depth: int, tags: bool) -> dict[str, str]:
    """Return the refs that a checkout has: all branches and tags if `depth` is 0, otherwise the requested ref."""
    selected = {name: id_ for name, id_ in refs.items() if name.startswith("refs/tags/") and (tags or not depth)}
    if not depth:
        selected |= {to_tracking_ref(name): id_ for name, id_ in refs.items() if name.startswith("refs/heads/")}
    if ref.startswith("refs/tags/"):
        selected[ref] = refs[ref]
    elif ref:
        selected[to_tracking_ref(ref)] = commit
    return selected


def to_tracking_ref(ref: str) -> str:
    """Return the remote-tracking name of a ref."""
    return ref.replace("refs/heads/", "refs/remotes/origin/").replace("refs/pull/", "refs/remotes/pull/")


def compute_depth_to_remote(git: Git, commit: str, internal_refs: Mapping[str, str]) -> int:
    """Return the depth at which the history reaches a commit that the remote has, so that a fetch can deepen it."""
    if internal_refs.get(REMOTE, commit) == commit:
        return 0
    return int(git.run("rev-list", "--count", commit, f"^{internal_refs[REMOTE]}")) + 1


def create_origin(git: Git, commit: str, refs: Mapping[str, str], shallow: Iterable[str]) -> None:
    """Give a repository without a remote a local `origin` with the submitted refs, so that steps can fetch."""
    origin = git.directory / _ORIGIN
    files = {  # writing these directly saves several processes in every checkout
        "HEAD": "ref: refs/heads/main\n",
        "config": _ORIGIN_CONFIG.format(int(is_sha256(commit)))
        + ("[extensions]\nobjectFormat = sha256\n" if is_sha256(commit) else ""),
        "objects/info/alternates": "../../objects\n",
        "packed-refs": "".join(f"{id_} {name}\n" for name, id_ in refs.items() if name.startswith(_PUBLIC_REFS)),
        "shallow": "".join(f"{id_}\n" for id_ in shallow),
        "hooks/pre-receive": _REJECT_PUSH_HOOK,
    }
    (origin / "refs").mkdir(parents=True)
    for name, text in files.items():
        if text:
            (origin / name).parent.mkdir(parents=True, exist_ok=True)
            (origin / name).write_text(text, errors="surrogateescape")
    (origin / "hooks/pre-receive").chmod(0o755)
    git.run("config", "--global", "--add", "safe.directory", str(origin))
    git.run("remote", "add", "origin", _ORIGIN)


def write_files(git: Git, files: str) -> None:
    """Write the tree `files` to the working directory. Differences from HEAD appear as uncommitted changes."""
    git.run("read-tree", "--reset", "-u", files)
    written, committed = git.run("rev-parse", f"{files}^{{tree}}", "HEAD^{tree}").split()
    if written != committed:  # to write the index again, git reads the files of the last second
        git.run("read-tree", "-m", "HEAD")  # unlike `reset`, this does not rescan the others


def check_out_submodules(git: Git, refs: Mapping[str, str], shallow: Iterable[str], depth: int, mode: str) -> list[str]:
    """Check out the nested repositories and return the paths of the submodules that were not submitted.

    `refs` holds the refs under this repository's prefix. `mode` is the action's `submodules` input: "true", "recursive"
    or "". A nested repository that was never added is not a submodule, and is always checked out.
    """
    committed = {*parse_gitlinks(git.run("ls-files", "--stage", "-z"))}
    checked_out, missing = [], []
    for number, name in enumerate(parse_gitlinks(git.run("ls-tree", "-r", "-z", refs[FILES]))):
        if name in committed and not mode:
            continue
        module_refs = dict(_iter_refs_under(refs, f"{MODULES}{number}/"))
        if COMMIT not in module_refs:
            missing.append(name)
            continue
        module = Git(git.directory / name)
        _check_out_submodule(git, module, module_refs, shallow, depth)
        nested_missing = check_out_submodules(module, module_refs, shallow, depth, "" if mode == "true" else mode)
        if nested_missing:
            update_submodules(module, nested_missing, depth, mode)
        checked_out += [name] if name in committed else []
    if checked_out:
        git.run("submodule", "init", "--", *checked_out)
        git.run("submodule", "sync", "--", *checked_out)
        git.run("submodule", "absorbgitdirs", "--", *checked_out)
    return missing


def update_submodules(git: Git, names: Iterable[str], depth: int, mode: str) -> None:
    """Fetch submodules from their URLs in `.gitmodules`. An empty `names` selects all submodules.

    Raise UserError on failure.
    """
    recursive = ["--recursive"] if mode == "recursive" else []
    shallow = [f"--depth={depth}"] if depth else []
    git.run("submodule", "sync", *recursive)
    update = ("submodule", "update", "--init", "--force", *shallow, *recursive, "--", *names)
    try:
        git.run("-c", "protocol.version=2", *update)
    except UserError as error:
        raise UserError(
            "cannot fetch submodules. A private one needs the input `token` or `ssh-key`. To include them in a "
            f"submission instead, check them out first: git submodule update --init\n{error}"
        ) from None


def _check_out_submodule(git: Git, module: Git, refs: Mapping[str, str], shallow: Iterable[str], depth: int) -> None:
    commit = refs[COMMIT]
    init(module, commit)
    for file in _get_pack_dir(git).glob(f"{_PACK}.*"):
        os.link(file, _get_pack_dir(module) / file.name)
    _write_shallow(module, shallow)
    branches_and_tags = {name: id_ for name, id_ in refs.items() if name.startswith("refs/")}
    module.run("config", "remote.origin.fetch", "+refs/heads/*:refs/remotes/origin/*")
    module.run("update-ref", "--no-deref", "HEAD", commit)
    import_refs(module, commit, select_fetched_refs(branches_and_tags, "", commit, depth, tags=False), shallow, depth)
    write_files(module, refs[FILES])


def _iter_refs_under(refs: Mapping[str, str], prefix: str) -> Iterator[tuple[str, str]]:
    return ((name.removeprefix(prefix), id_) for name, id_ in refs.items() if name.startswith(prefix))


def _get_pack_dir(git: Git) -> Path:
    return git.directory / ".git" / "objects" / "pack"


def _write_shallow(git: Git, commits: Iterable[str]) -> None:
    lines = "".join(f"{commit}\n" for commit in sorted(commits))
    if lines:
        (git.directory / ".git" / "shallow").write_text(lines)


def _find_shallow_boundary(git: Git, tips: Iterable[str], depth: int) -> set[str]:
    """Return the commits at `depth` that have parents, which form the shallow boundary."""
    commits = "".join(f"{tip}\n" for tip in tips)
    level = _read_parents(git, commits, "--no-walk")
    parents = level if depth == 1 else _read_parents(git, commits)
    *_, deepest = walk_levels(parents, set(level), depth)
    return {commit for commit in deepest if parents[commit]}


def is_cut_above(git: Git, commit: str, shallow: Collection[str], depth: int) -> bool:
    """Return whether the history of `commit` reaches one of the `shallow` commits before `depth`."""
    levels = walk_levels(_read_parents(git, f"{commit}\n"), {commit}, depth - 1) if depth > 1 else ()
    return any(not level.isdisjoint(shallow) for level in levels)


def _read_parents(git: Git, tips: str, *walk: str) -> dict[str, list[str]]:
    """Return the parents of each commit in `tips` and, without `--no-walk`, of all their ancestors."""
    lines = git.run("rev-list", "--parents", *walk, "--stdin", stdin=tips).splitlines() if tips else []
    return {line.split()[0]: line.split()[1:] for line in lines}
