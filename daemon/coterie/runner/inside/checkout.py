"""Checks out a repository into the workspace: the submitted one out of its tar file, or another one by its URL.

Source: actions/checkout, src/{git-source-provider,ref-helper,git-directory-helper}.ts.
"""

import os
import re
import shutil
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryFile
from typing import Any, Final

from coterie.runner.inside import say
from coterie.runner.inside.git_program import Git, forget_token, ssh_url, use_key, use_token
from coterie.runner.inside.submitted_source import (
    depth_at_remote,
    fetched,
    init,
    make_origin,
    place_modules,
    remote_ref,
    take_pack,
    take_refs,
    update_modules,
    write_files,
)
from coterie.source.history import FILES, LARGE_FILES, OURS, REMOTE, HistoryFacts, read_facts
from coterie.source.unpacking import unpack_history, unpack_source
from coterie_protocols.errors import BadMessage, UserError

_COMMIT: Final = re.compile(r"[0-9a-fA-F]{40}|[0-9a-fA-F]{64}")


@dataclass(frozen=True, slots=True)
class _Wanted:
    """The inputs of the action, as far as they concern git. `depth` 0 is all history, of all branches and tags."""

    ref: str
    depth: int
    tags: bool
    clean: bool
    submodules: str
    lfs: bool
    sparse: list[str]
    cone: bool
    safe: bool
    persist: bool
    filter: str
    ssh_user: str
    ssh_hosts: str
    ssh_strict: bool


def run(folder: str, archive: str, url: str, wanted: dict[str, Any]) -> dict[str, str]:
    """Checks out into `folder`, and tells the `commit`. Raises UserError.

    `archive` is the submitted tree, or another repository that this machine has; where it is empty, `url` names one.
    """
    options, dest = _Wanted(**wanted), Path(folder)
    if archive:
        return {"commit": _check_out_archive(Path(archive), dest, options)}
    if shutil.which("git") is None:
        raise UserError("git is not installed")
    return {"commit": _check_out_remote(dest, url, options)}


def _check_out_archive(archive: Path, dest: Path, wanted: _Wanted) -> str:
    aside = archive.with_name(f"{archive.name}.git")
    aside.mkdir()
    try:
        facts = _facts(archive, aside)
        if facts is not None and facts.commit:
            return _check_out_submitted(archive, dest, aside / "pack", facts, wanted)
        _prepare(dest, wanted.clean)
        if facts is not None:
            say("The repository has no commit yet where it was submitted: all its files are new.")
            _init(dest, "", facts.origin, wanted).run("symbolic-ref", "HEAD", facts.ref)
        say(f"Unpacked {unpack_source(archive, dest)} files into {dest}")
        return ""
    except BadMessage as error:
        raise UserError(str(error)) from None
    finally:
        shutil.rmtree(aside)
        archive.unlink()


def _facts(archive: Path, aside: Path) -> HistoryFacts | None:
    unpack_history(archive, aside)
    if not (aside / "facts").exists():
        say("The source was no git repository where it was submitted, so it is none here.")
        return None
    if shutil.which("git") is None:
        say("##[warning]git is not installed, so the workspace has the files alone")
        return None
    return read_facts((aside / "facts").read_bytes())


def _prepare(dest: Path, clean: bool) -> None:
    """An empty folder; without `clean` only the repository in it makes way, and files that are overwritten."""
    if dest.is_symlink() or dest.is_file():
        dest.unlink()
    dest.mkdir(parents=True, exist_ok=True)
    leftovers = list(dest.iterdir()) if clean else [dest / ".git"] if (dest / ".git").exists() else []
    if leftovers:
        say(f"Deleting the contents of '{dest}'")
    for path in leftovers:
        if path.is_dir() and not path.is_symlink():
            shutil.rmtree(path)
        else:
            path.unlink()


def _check_out_submitted(archive: Path, dest: Path, pack: Path, facts: HistoryFacts, wanted: _Wanted) -> str:
    if wanted.depth != 1 and facts.commit in facts.shallow:
        say("##[warning]Only the newest commit came with the run: its workflow file does not say `fetch-depth`")
    _prepare(dest, wanted.clean)
    git = _init(dest, facts.commit, facts.origin, wanted)
    take_pack(git, pack, facts.shallow)
    ref, commit = _target(git, facts, wanted.ref)
    refs = {name.removeprefix(OURS): id_ for name, id_ in facts.refs.items() if name.startswith(OURS)}
    depth = max(wanted.depth, depth_at_remote(git, commit, refs)) if wanted.depth else 0
    take_refs(git, commit, fetched(facts.refs, ref, commit, wanted.depth, wanted.tags), facts.shallow, depth)
    if REMOTE in refs and not facts.origin:
        make_origin(git, facts.refs)
    if commit != facts.commit:
        _switch(git, ref, commit, wanted)
        return _finish(git, wanted)
    _point_head(git, ref, commit)
    if FILES in refs:
        write_files(git, refs[FILES])
        missing = place_modules(git, refs, facts.shallow, wanted.depth, wanted.submodules)
        if missing and wanted.submodules:
            update_modules(git, missing, wanted.depth, wanted.submodules)
        if wanted.lfs:
            large = {*git.run("ls-files", "-z", LARGE_FILES).split("\0")}
            unpack_source(archive, dest, only=large)
    else:  # submitted by a release before 2027, with the files beside what git knows of them
        unpack_source(archive, dest)
        git.run("reset", "--quiet")
        _empty_submodules(git, wanted)
    if wanted.sparse:
        _make_sparse(git, wanted)
    return _finish(git, wanted)


def _target(git: Git, facts: HistoryFacts, wanted: str) -> tuple[str, str]:
    """The full name of the ref, empty for a commit alone, and the commit."""
    if not wanted:
        return facts.ref, facts.commit
    if _COMMIT.fullmatch(wanted):
        if not git.ask("rev-parse", "--verify", "--quiet", f"{wanted}^{{commit}}"):
            raise UserError(f"The commit {wanted} did not come with the run")
        return "", wanted.lower()
    names = [wanted] if wanted.startswith("refs/") else [f"refs/heads/{wanted}", f"refs/tags/{wanted}"]
    for name in names:
        if name == facts.ref:
            return name, facts.commit
        if name in facts.refs:
            return name, git.run("rev-parse", f"{facts.refs[name]}^{{commit}}").strip()
    raise UserError(f"A branch or tag with the name '{wanted}' could not be found")


def _init(dest: Path, commit: str, origin: str, wanted: _Wanted) -> Git:
    git = Git(dest)
    if wanted.safe:
        git.run("config", "--global", "--add", "safe.directory", str(dest))
    init(git, commit)
    if origin:
        git.run("remote", "add", "origin", ssh_url(origin, wanted.ssh_user))
        use_key(git, wanted.ssh_hosts, wanted.ssh_strict, wanted.persist)
        use_token(git, origin)
        if os.path.isabs(origin) and wanted.persist and not _can_change(origin):
            say(f"Steps cannot push to origin, {origin}: they only read this machine, unless run with --isolation host")
    return git


def _can_change(folder: str) -> bool:
    try:
        with TemporaryFile(dir=folder):
            return True
    except OSError:
        return False


def _fetch(git: Git, ref: str, commit: str, wanted: _Wanted) -> None:
    """Fetches as the action does: all branches and tags, or one commit and what lies `depth` behind it."""
    specs = ["+refs/tags/*:refs/tags/*"] if wanted.tags or not wanted.depth else []
    if not wanted.depth:
        specs.append("+refs/heads/*:refs/remotes/origin/*")
    if ref.startswith("refs/heads/"):
        specs += [f"+{commit}:{remote_ref(ref)}"] if wanted.depth else []
    elif ref.startswith("refs/tags/") and wanted.depth and not wanted.tags:
        specs.append(f"+{ref}:{ref}")
    elif ref.startswith("refs/pull/"):
        specs.append(f"+{commit}:{remote_ref(ref)}")
    elif not ref:
        specs.append(commit)
    less = [f"--depth={wanted.depth}"] if wanted.depth else []
    less += [f"--filter={wanted.filter}"] if wanted.filter else []
    git.run("fetch", "--quiet", "--no-tags", "--no-recurse-submodules", "--update-shallow", *less, "origin", *specs)
    (git.folder / ".git" / "FETCH_HEAD").unlink(missing_ok=True)


def _point_head(git: Git, ref: str, commit: str) -> None:
    """HEAD is on the branch, which follows that of the remote; or, for all but branches, on the commit itself."""
    if not ref.startswith("refs/heads/"):
        git.run("update-ref", "--no-deref", "HEAD", commit)
        return
    git.run("symbolic-ref", "HEAD", ref)
    git.run("update-ref", ref, commit)
    if git.ask("config", "--get", "remote.origin.url"):
        branch = ref.removeprefix("refs/heads/")
        git.run("config", f"branch.{branch}.remote", "origin")
        git.run("config", f"branch.{branch}.merge", ref)


def _switch(git: Git, ref: str, commit: str, wanted: _Wanted) -> None:
    """Writes the files of another commit."""
    if wanted.lfs:
        git.run("lfs", "install", "--local")
    _point_head(git, ref, commit)
    if wanted.sparse:
        _make_sparse(git, wanted)
    git.run("reset", "--quiet", "--hard")
    if wanted.submodules:
        update_modules(git, (), wanted.depth, wanted.submodules)


def _make_sparse(git: Git, wanted: _Wanted) -> None:
    git.run("sparse-checkout", "set", "--cone" if wanted.cone else "--no-cone", *wanted.sparse)


def _empty_submodules(git: Git, wanted: _Wanted) -> None:
    """The tree came with the files of submodules; who did not ask for them finds empty folders."""
    if wanted.submodules:
        return
    for entry in git.run("ls-files", "--stage", "-z").split("\0"):
        if entry.startswith("160000 "):
            folder = git.folder / entry.partition("\t")[2]
            shutil.rmtree(folder, ignore_errors=True)
            folder.mkdir(parents=True)


def _check_out_remote(dest: Path, url: str, wanted: _Wanted) -> str:
    _prepare(dest, wanted.clean)
    git = _init(dest, "", url, wanted)
    ref, commit = _ask_remote(git, wanted.ref)
    _fetch(git, ref, commit, wanted)
    _switch(git, ref, commit, wanted)
    return _finish(git, wanted)


def _ask_remote(git: Git, wanted: str) -> tuple[str, str]:
    """The full name of the ref at the remote, by default its HEAD, and the commit."""
    if _COMMIT.fullmatch(wanted):
        return "", wanted.lower()
    if not wanted:
        lines = git.run("ls-remote", "--symref", "origin", "HEAD").splitlines()
        wanted = next((line.split()[1] for line in lines if line.startswith("ref:")), "")
    names = [wanted] if wanted.startswith("refs/") else [f"refs/heads/{wanted}", f"refs/tags/{wanted}"]
    listed = git.run("ls-remote", "origin", *names, *(f"{name}^{{}}" for name in names)).splitlines()
    commits = {name: id_ for id_, name in (line.split("\t", 1) for line in listed)}
    for name in names:
        if name in commits:
            return name, commits.get(f"{name}^{{}}", commits[name])
    raise UserError(f"A branch or tag with the name '{wanted}' could not be found")


def _finish(git: Git, wanted: _Wanted) -> str:
    url = git.ask("config", "--get", "remote.origin.url")
    if url and not wanted.persist:
        forget_token(git, url)
    if wanted.lfs:
        _fetch_large_files(git)
    commit = git.run("rev-parse", "HEAD").strip()
    say(f"HEAD is now at {git.run('log', '-1', '--format=%h %s').strip()}")
    return commit


def _fetch_large_files(git: Git) -> None:
    """Gets what the tree has only pointers to."""
    git.run("lfs", "install", "--local")
    if any(" - " in line for line in git.run("lfs", "ls-files").splitlines()):  # a star says that the content is there
        git.run("lfs", "pull")
