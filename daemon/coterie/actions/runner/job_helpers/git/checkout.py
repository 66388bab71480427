"""Checks out a repository into the workspace, either from the submitted tar file or from its URL.

Source: actions/checkout, src/{git-source-provider,ref-helper,git-directory-helper}.ts.
"""

import os
import re
import shutil
from contextlib import nullcontext, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from tempfile import TemporaryFile
from typing import TYPE_CHECKING, Any, Final

from coterie.actions.runner.job_helpers import log_line
from coterie.actions.runner.job_helpers.git.git_configuration import ignore_machine_configuration
from coterie.actions.runner.job_helpers.git.git_program import (
    LFS_URL_VARIABLE,
    TOKEN_VARIABLE,
    Git,
    authorize_submodules,
    configure_ssh_key,
    configure_token,
    copy_credentials_to_submodules,
    explain_denied_access,
    explain_hidden_origin,
    list_submodules,
    remove_token,
    to_ssh_url,
)
from coterie.actions.runner.job_helpers.git.large_files import check_out_large_files, provide_filters
from coterie.actions.runner.job_helpers.git.simulated_refs import add_unpushed_refs, simulate_ref
from coterie.actions.runner.job_helpers.git.submitted_source import (
    adopt_object_format,
    check_out_submodules,
    compute_depth_to_remote,
    create_origin,
    import_pack,
    import_refs,
    init,
    is_cut_above,
    select_fetched_refs,
    to_tracking_ref,
    update_submodules,
    write_files,
)
from coterie.formats.humanize import format_count
from coterie.source.attributes import restore_attributes
from coterie.source.extraction import is_pack_only, read_history, unpack_source
from coterie.source.history import COTERIE_REFS, FILES, LIMITED, REMOTE, TAGS, HistoryFacts
from coterie.source.work_tree import parse_gitlinks
from coterie_protocols.errors import BadMessage, UserError

if TYPE_CHECKING:
    from coterie.actions.runner.job_helpers.spares.spare_checkout import SpareCheckout

_COMMIT: Final = re.compile(r"[0-9a-fA-F]{40}|[0-9a-fA-F]{64}")
"""Not shared with `formats.commit_ids`, because job helpers import only the errors of the core."""
_OWN: Final = ("--git-dir=.git", "--work-tree=.")
"""Without these options, git would skip a broken repository, and find an enclosing one."""


@dataclass(frozen=True, slots=True)
class _CheckoutOptions:
    """The Git-related inputs of the action. A `depth` of 0 means the full history of all branches and tags."""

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
    pinned: str = ""
    """The commit to use for `ref`, which is then a full name or that commit, whatever the remote has now."""
    own: bool = False
    """Whether this is the run's repository, as opposed to a local mirror of another one."""
    origin: str = ""
    """The remote to use instead of the one in the archive."""
    fetched: bool = False
    """Whether the archive came from the remote, and so has no commits that the remote lacks."""
    deepens: bool = False
    """Whether the job may fetch more history, and so needs the parents of a merge commit that the remote lacks."""
    run_ref: str = ""
    """`github.ref` of a simulated event. It can be a ref that exists neither in the archive nor on the remote."""
    staged: bool = False
    """Whether the checkout will be copied for another user, who may have an older git."""
    attributes: str = ""
    """The file with the times and modes of a source tree that has no history."""
    spare: "SpareCheckout | None" = None


def run(
    directory: str, archive: str, url: str, inputs: dict[str, Any], spare: dict[str, Any] | None = None
) -> dict[str, str | bool]:
    """Check out into `directory` and return the `commit` and its `branch`. Raise UserError on failure.

    `archive` holds the submitted tree or a locally mirrored repository. If it is empty, `url` is fetched instead.
    `spare` is a spare copy of a similar archive.
    """
    options, dest = _CheckoutOptions(**inputs), Path(directory)
    if options.staged:
        os.umask(0o022)
    if spare:
        options = replace(options, spare=_open_spare(spare, archive))
    if not archive and shutil.which("git") is None:
        raise UserError("git is not installed")
    with ignore_machine_configuration() as system_settings:
        try:
            commit = (
                _check_out_archive(Path(archive), dest, options) if archive else _check_out_remote(dest, url, options)
            )
        finally:
            if options.spare:
                options.spare.remove()
            if not options.persist and (dest / ".git" / "config").exists() and shutil.which("git"):
                _remove_tokens(Git(dest), options)
        if commit and not (options.lfs or options.staged):
            provide_filters(Git(dest), system_settings)
        branch = Git(dest).query("symbolic-ref", "--quiet", "HEAD") if commit and not options.own else ""
        may_be_deeper = commit and options.fetched and options.deepens and options.depth == 1
        is_deeper = bool(may_be_deeper and Git(dest).query("rev-parse", "--quiet", "--verify", "HEAD^"))
    return {"commit": commit, "branch": branch, "used_spare": options.spare is not None, "has_extra_history": is_deeper}


def _open_spare(spare: dict[str, Any], archive: str) -> "SpareCheckout | None":
    from coterie.actions.runner.job_helpers.spares.spare_checkout import (
        SpareCheckout,  # lazy: it would slow down other checkouts
    )
    from coterie.actions.runner.job_helpers.spares.spare_files import Unsuitable

    try:
        return SpareCheckout(spare, os.stat(archive).st_mtime_ns)  # the archive was copied when the step began
    except (Unsuitable, OSError) as error:
        log_line(f"The spare copy of the files is not used: {error}")
        return None


def _remove_tokens(git: Git, options: _CheckoutOptions) -> None:
    repositories = [git]
    with suppress(UserError):  # a failed checkout may have left submodules that git cannot list
        repositories += list_submodules(git) if options.submodules else ()
    for url in (git.query("ls-remote", "--get-url", "origin"), os.environ.get(LFS_URL_VARIABLE, "")):
        for repository in repositories:
            remove_token(repository, url)


def _check_out_archive(archive: Path, dest: Path, options: _CheckoutOptions) -> str:
    try:
        facts = _read_history(archive)
        if facts is not None and facts.commit:
            facts = replace(facts, origin=options.origin or facts.origin)
            return _check_out_submitted(archive, dest, facts, options)
        prepare_directory(dest, options.clean)
        if facts is not None:
            log_line("The submitted repository has no commits yet, so all of its files are untracked.")
            _init(dest, "", facts.origin, options).run("symbolic-ref", "HEAD", facts.ref)
        log_line(f"Unpacked {format_count(unpack_source(archive, dest), 'file')} into {dest}")
        restore_attributes(dest, options.attributes)
        return ""
    except BadMessage as error:
        raise UserError(str(error)) from None
    finally:
        archive.unlink()


def _read_history(archive: Path) -> HistoryFacts | None:
    if (facts := read_history(archive)) is None:
        log_line("The submitted source is not a Git repository, so the workspace has no Git history.")
        return None
    if shutil.which("git") is None:
        with archive.open("rb") as file:
            if is_pack_only(file):
                raise UserError("git is not installed on this machine, and the submitted files are in a Git pack")
        log_line("##[warning]git is not installed, so the workspace has no Git history")
        return None
    return facts


def prepare_directory(dest: Path, clean: bool, *, replaces_submodules: bool = False) -> None:
    """Create or empty `dest`. Without `clean`, remove only its `.git` and the files that it tracks."""
    if dest.is_symlink() or dest.is_file():
        dest.unlink()
    dest.mkdir(parents=True, exist_ok=True)
    if not clean and (dest / ".git").is_dir() and shutil.which("git"):
        with suppress(UserError):  # a repository that a step has broken, or that has no commits
            _detach_submodules(dest.resolve(), replaces_submodules)
            Git(dest).run(*_OWN, "read-tree", "--reset", "-u", Git(dest).run(*_OWN, "mktree").strip())
    leftovers = list(dest.iterdir()) if clean else [dest / ".git"] if (dest / ".git").exists() else []
    if leftovers:
        log_line(f"Deleting the contents of '{dest}'")
    for path in leftovers:
        if path.is_dir() and not path.is_symlink():
            shutil.rmtree(path)
        else:
            path.unlink()


def _detach_submodules(directory: Path, removes_files: bool) -> None:
    """Remove the links to `.git/modules`, because git fails on dangling ones. A clone also needs an empty directory."""
    for name in parse_gitlinks(Git(directory).query(*_OWN, "ls-files", "--stage", "-z")):
        module = directory / name
        if not module.is_dir() or module.resolve() != module or (module / ".git").is_dir():
            continue
        if removes_files:
            shutil.rmtree(module)
        else:
            _detach_submodules(module, removes_files)
            (module / ".git").unlink(missing_ok=True)


def _check_out_submitted(archive: Path, dest: Path, facts: HistoryFacts, options: _CheckoutOptions) -> str:
    prepare_directory(dest, options.clean, replaces_submodules=bool(options.submodules))
    git = _init(dest, facts.commit, facts.origin, options)
    import_pack(git, archive, facts.shallow, options.spare.index_pack if options.spare else None)
    facts, unpushed = simulate_ref(git, facts, options.run_ref) if options.own and not options.fetched else (facts, {})
    if options.own and options.ref and facts.origin and (target := _find_newer_target(git, facts, options)):
        (dest / ".git" / "shallow").unlink(missing_ok=True)
        for pack_file in (dest / ".git" / "objects" / "pack").iterdir():  # their history would not match the depth
            pack_file.unlink()
        _fetch(git, *target, options)
        _switch(git, *target, options)
        return _finish(git, options)
    ref, commit = _resolve_target(git, facts, options.ref)
    refs = {name.removeprefix(COTERIE_REFS): id_ for name, id_ in facts.refs.items() if name.startswith(COTERIE_REFS)}
    depth = options.depth
    if depth and commit == facts.commit:
        if not options.fetched:
            depth = max(depth, compute_depth_to_remote(git, commit, refs))
        elif options.deepens and REMOTE in refs:  # a merge commit, of which the remote has only the parents
            depth = max(depth, 2)
    import_refs(
        git, commit, select_fetched_refs(facts.refs, ref, commit, options.depth, options.tags), facts.shallow, depth
    )
    if (REMOTE in refs or options.fetched) and not facts.origin:
        create_origin(git, commit, {**facts.refs, **unpushed}, facts.shallow)
    newest_pushed = refs.get(REMOTE, facts.commit)
    if LIMITED in refs:
        lacks_tags = options.tags and TAGS not in refs
        if lacks_tags or not options.depth or is_cut_above(git, commit, facts.shallow, options.depth):
            tip = newest_pushed if commit == facts.commit else commit
            _fetch_missing_history(git, tip if facts.origin else "", options)
    elif options.own and (options.depth != 1 or options.tags) and newest_pushed in facts.shallow:
        _fetch_missing_history(git, newest_pushed if facts.origin else "", options)
    if commit != facts.commit:
        _switch(git, ref, commit, options)
    else:
        _point_head(git, ref, commit)
        _write_submitted_files(git, archive, refs, facts, options)
    head = _finish(git, options, archive if commit == facts.commit else None)
    if unpushed and facts.origin and not options.staged:
        add_unpushed_refs(git, unpushed, facts.commit, newest_pushed)
    return head


def _write_submitted_files(
    git: Git, archive: Path, refs: dict[str, str], facts: HistoryFacts, options: _CheckoutOptions
) -> None:
    if FILES in refs:
        if not (options.spare and options.spare.write_files(git, refs[FILES])):
            write_files(git, refs[FILES])
        with authorize_submodules(git) if options.submodules else nullcontext():
            missing = check_out_submodules(git, refs, facts.shallow, options.depth, options.submodules)
            if missing and options.submodules:
                update_submodules(git, missing, options.depth, options.submodules)
    else:  # releases before 2027 submitted the files separately from the Git objects
        unpack_source(archive, git.directory)
        git.run("reset", "--quiet")
        _empty_submodules(git, options)
    if options.sparse:
        _make_sparse(git, options)


def _fetch_missing_history(git: Git, commit: str, options: _CheckoutOptions) -> None:
    """Fetch the history that was not submitted. `commit` is the newest one on the remote, if there is a remote."""
    reason = "the repository has no remote"
    if commit:
        try:
            _fetch(git, "", commit, options)
            return
        except UserError as error:
            reason = " ".join(str(error).split())
    log_line(f"##[warning]The submitted history is shallow, and the rest cannot be fetched: {reason}")


def _find_newer_target(git: Git, facts: HistoryFacts, options: _CheckoutOptions) -> tuple[str, str] | None:
    """Ask the remote for the requested ref. Return its name and commit, or None to use the submitted objects.

    A submitted working tree may be ahead of the remote, or have refs that were never pushed.
    """
    needs_remote = options.fetched and bool(os.environ.get(TOKEN_VARIABLE))
    try:
        ref, commit = _resolve_remote_ref(git, options.ref, options.pinned, retries=needs_remote)
    except UserError as error:
        if needs_remote:
            raise
        log_line(f"Cannot get '{options.ref}' from origin, so the submitted version is used: {error}")
        return None
    has_commit = git.query("rev-parse", "--verify", "--quiet", f"{commit}^{{commit}}")
    is_local_ref = not options.fetched and (ref == facts.ref or ref in facts.refs)
    return None if has_commit and (not ref or is_local_ref) else (ref, commit)


def _resolve_target(git: Git, facts: HistoryFacts, requested: str) -> tuple[str, str]:
    """Return the full ref name (empty for a bare commit) and the commit to check out."""
    if not requested:
        return facts.ref, facts.commit
    if _COMMIT.fullmatch(requested):
        if not git.query("rev-parse", "--verify", "--quiet", f"{requested}^{{commit}}"):
            raise UserError(f"commit {requested} was not submitted with the run")
        return "", requested.lower()
    names = [requested] if requested.startswith("refs/") else [f"refs/heads/{requested}", f"refs/tags/{requested}"]
    for name in names:
        if name == facts.ref:
            return name, facts.commit
        if name in facts.refs:
            return name, git.run("rev-parse", f"{facts.refs[name]}^{{commit}}").strip()
    raise UserError(f"A branch or tag with the name '{requested}' could not be found")


def _init(dest: Path, commit: str, origin: str, options: _CheckoutOptions) -> Git:
    git = Git(dest)
    if options.safe:
        git.run("config", "--global", "--add", "safe.directory", str(dest))
    init(git, commit)
    if origin:
        git.run("remote", "add", "origin", to_ssh_url(origin, options.ssh_user))
        configure_ssh_key(git, options.ssh_hosts, options.ssh_strict, options.persist)
        url = git.query("ls-remote", "--get-url", "origin")  # a gateway may rewrite it
        configure_token(git, url)
        if options.own and (lfs_url := os.environ.get(LFS_URL_VARIABLE)):
            git.run("config", "lfs.url", lfs_url)
            configure_token(git, lfs_url)
        if reason := explain_hidden_origin(url):
            log_line(f"Steps cannot fetch commits or Git LFS files: {reason}")
        if os.path.isabs(url) and options.persist and not _is_writable(origin):
            log_line(f"Steps cannot push to origin ({origin}): the host is read-only unless you use --isolation host")
    return git


def _is_writable(repository: str) -> bool:
    # If only parts of the repository are mounted, the directory that holds the mount points can be writable.
    candidates = (os.path.join(repository, name) for name in (".git/objects", "objects", ".git"))
    try:
        with TemporaryFile(dir=next(filter(os.path.isdir, candidates), repository)):
            return True
    except OSError:
        return False


def _fetch(git: Git, ref: str, commit: str, options: _CheckoutOptions) -> None:
    """Fetch as actions/checkout does: all branches and tags, or one commit with `depth` commits of history."""
    specs = ["+refs/tags/*:refs/tags/*"] if options.tags or not options.depth else []
    if not options.depth:
        specs.append("+refs/heads/*:refs/remotes/origin/*")
    if ref.startswith("refs/heads/"):
        specs += [f"+{commit}:{to_tracking_ref(ref)}"] if options.depth else [commit] if options.pinned else []
    elif ref.startswith("refs/tags/") and options.depth and not options.tags:
        specs.append(f"+{ref}:{ref}")
    elif ref.startswith("refs/pull/"):
        specs.append(f"+{commit}:{to_tracking_ref(ref)}")
    elif not ref:
        specs.append(commit)
    elif not ref.startswith("refs/tags/"):
        specs.append(f"+{ref}:{ref}")
    limit_options = [f"--depth={options.depth}"] if options.depth else []
    limit_options += ["--unshallow"] if not options.depth and (git.directory / ".git" / "shallow").exists() else []
    limit_options += [f"--filter={options.filter}"] if options.filter else []
    git.download(
        "fetch", "--quiet", "--no-tags", "--no-recurse-submodules", "--update-shallow", *limit_options, "origin", *specs
    )
    (git.directory / ".git" / "FETCH_HEAD").unlink(missing_ok=True)
    if options.pinned and ref:
        git.run("update-ref", to_tracking_ref(ref), commit)


def _point_head(git: Git, ref: str, commit: str) -> None:
    """Point HEAD at the branch and make it track the remote. For other refs, detach HEAD at the commit."""
    if not ref.startswith("refs/heads/"):
        git.run("update-ref", "--no-deref", "HEAD", commit)
        return
    git.run("symbolic-ref", "HEAD", ref)
    git.run("update-ref", ref, commit)
    if git.query("config", "--get", "remote.origin.url"):
        branch = ref.removeprefix("refs/heads/")
        git.run("config", f"branch.{branch}.remote", "origin")
        git.run("config", f"branch.{branch}.merge", ref)


def _switch(git: Git, ref: str, commit: str, options: _CheckoutOptions) -> None:
    """Check out the files of `commit`."""
    _point_head(git, ref, commit)
    if options.sparse:
        _make_sparse(git, options)
    git.run("reset", "--quiet", "--hard")
    if options.submodules:
        with authorize_submodules(git):
            update_submodules(git, (), options.depth, options.submodules)


def _make_sparse(git: Git, options: _CheckoutOptions) -> None:
    git.run("sparse-checkout", "init", "--cone" if options.cone else "--no-cone")  # `set` has these since Git 2.35
    # Without the slash, git rejects a file that is in the index. The real action's index is still empty here.
    git.run("sparse-checkout", "set", *(f"{path}/" if options.cone else path for path in options.sparse))


def _empty_submodules(git: Git, options: _CheckoutOptions) -> None:
    """Empty the submodule directories of the submitted tree unless submodules were requested."""
    if options.submodules:
        return
    for entry in git.run("ls-files", "--stage", "-z").split("\0"):
        if entry.startswith("160000 "):
            directory = git.directory / entry.partition("\t")[2]
            shutil.rmtree(directory, ignore_errors=True)
            directory.mkdir(parents=True)


def _check_out_remote(dest: Path, url: str, options: _CheckoutOptions) -> str:
    prepare_directory(dest, options.clean, replaces_submodules=bool(options.submodules))
    git = _init(dest, "", url, options)
    try:
        ref, commit = _resolve_remote_ref(git, options.ref, options.pinned)
        adopt_object_format(git, commit)
        _fetch(git, ref, commit, options)
    except UserError as error:
        raise UserError(explain_denied_access(error.message), error.hint) from None
    _switch(git, ref, commit, options)
    return _finish(git, options)


def _resolve_remote_ref(git: Git, requested: str, pinned: str, *, retries: bool = True) -> tuple[str, str]:
    """Return the full name and the commit of a remote ref, which defaults to the remote's HEAD."""
    if _COMMIT.fullmatch(requested):
        return "", requested.lower()
    if pinned:
        return requested, pinned
    ask = git.download if retries else git.run
    if not requested:
        lines = ask("ls-remote", "--symref", "origin", "HEAD").split("\n")
        requested = next((line.split("\t")[0].removeprefix("ref: ") for line in lines if line.startswith("ref:")), "")
    names = [requested] if requested.startswith("refs/") else [f"refs/heads/{requested}", f"refs/tags/{requested}"]
    ref_lines = ask("ls-remote", "origin", *names, *(f"{name}^{{}}" for name in names)).split("\n")
    commits = {name: id_ for id_, name in (line.split("\t", 1) for line in ref_lines if line)}
    for name in names:
        if name in commits:
            return name, commits.get(f"{name}^{{}}", commits[name])
    raise UserError(f"A branch or tag with the name '{requested}' could not be found")


def _finish(git: Git, options: _CheckoutOptions, archive: Path | None = None) -> str:
    """Complete the checkout and return its commit. `archive` is given if its work tree is the one checked out."""
    if options.submodules:
        copy_credentials_to_submodules(git)
    if options.lfs:
        check_out_large_files(git, bool(options.submodules), archive, options.staged)
    commit = git.run("rev-parse", "HEAD").strip()
    log_line(f"HEAD is now at {git.run('log', '-1', '--format=%h %s').strip()}")
    return commit
