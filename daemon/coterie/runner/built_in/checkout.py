"""`actions/checkout`: checks out the submitted source tree as a Git repository, or checks out another repository.

Source: actions/checkout, action.yml and src/input-helper.ts.
"""

import math
import os
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import trio

from coterie.runner.built_in.action import ActionCall, ActionFailed, BuiltInAction, lines, loose_flag, text
from coterie.runner.built_in.in_job import in_job, lend
from coterie.runner.inside.git_program import KEY_VARIABLE, TOKEN_VARIABLE
from coterie.source.git.git_view import git_view
from coterie.source.history import append_history, find_ref
from coterie_protocols.errors import UserError
from coterie_protocols.workflow.model import Json


async def _check_out(call: ActionCall) -> None:
    directory = _folder(call)
    run_repository = str(call.github.get("repository") or "")
    repository = text(call, "repository", run_repository)
    is_run_repository = repository.lower() == run_repository.lower()
    if is_run_repository and call.source is None:
        raise ActionFailed("cannot check out: the run was submitted without a source tree")
    url, ref = "" if is_run_repository else _url(call, repository), text(call, "ref")
    mirror = None if is_run_repository else call.find_mirror(*repository.split("/"))
    if call.source is not None and is_run_repository:
        archive = await lend(call, call.source, "source")
    else:
        archive = await _lend_mirror(call, mirror, url, ref) if mirror is not None else ""
    token = text(call, "token", str(call.github.get("token") or ""))
    response = await in_job(
        call,
        "checkout",
        env={TOKEN_VARIABLE: token, KEY_VARIABLE: text(call, "ssh-key")},
        directory=directory,
        archive=archive,
        url=url,
        inputs=_wanted(call, "" if is_run_repository and _is_submitted(call, ref) else ref),
    )
    call.outputs["commit"] = str(response.get("commit") or "")
    call.outputs["ref"] = ref or (str(call.github.get("ref") or "") if is_run_repository else "")


def _is_submitted(call: ActionCall, ref: str) -> bool:
    """Return whether `ref` names the run's pull request, whose merge commit is the submitted tree."""
    run_ref = str(call.github.get("ref") or "")
    return run_ref.startswith("refs/pull/") and ref in (run_ref, f"{run_ref.removesuffix('merge')}head")


async def _lend_mirror(call: ActionCall, mirror: Path, url: str, ref: str) -> str:
    """Copy the required part of a mirror to the job as an archive, since the job may not have access to the mirror."""
    needs_full_history = _depth(call) != 1 or loose_flag(call, "fetch-tags")
    with TemporaryDirectory(prefix="coterie-mirror-") as directory:
        archive = Path(directory) / "mirror.tar"
        try:
            await trio.to_thread.run_sync(_pack_mirror, mirror, archive, url, ref, needs_full_history)
        except UserError as error:
            raise ActionFailed(str(error)) from None
        return await lend(call, archive, "mirror")


def _pack_mirror(mirror: Path, archive: Path, url: str, ref: str, full_history: bool) -> None:
    with git_view(mirror) as view:
        name, commit = find_ref(view, ref)
        append_history(archive, view, full_history, commit, name, url)


def _folder(call: ActionCall) -> str:
    workspace = str(call.workspace.source)
    directory = os.path.normpath(os.path.join(workspace, text(call, "path")))
    if not f"{directory}/".startswith(f"{workspace}/"):
        raise ActionFailed(f"Repository path '{directory}' is not under '{workspace}'")
    return directory


def _wanted(call: ActionCall, ref: str) -> dict[str, Json]:
    sparse: list[Json] = [*lines(call, "sparse-checkout")]
    return {
        "ref": ref,
        "depth": _depth(call),
        "tags": loose_flag(call, "fetch-tags"),
        "clean": loose_flag(call, "clean", True),
        "submodules": _submodules(call),
        "lfs": loose_flag(call, "lfs"),
        "sparse": sparse,
        "cone": loose_flag(call, "sparse-checkout-cone-mode", True),
        "safe": loose_flag(call, "set-safe-directory", True),
        "persist": loose_flag(call, "persist-credentials", True),
        "filter": text(call, "filter"),
        "ssh_user": text(call, "ssh-user", "git"),
        "ssh_hosts": text(call, "ssh-known-hosts"),
        "ssh_strict": loose_flag(call, "ssh-strict", True),
    }


def _url(call: ActionCall, repository: str) -> str:
    """Return the URL of another repository."""
    if repository.count("/") != 1 or not all(repository.split("/")):
        raise ActionFailed(f"Invalid repository '{repository}'. Expected format {{owner}}/{{repo}}.")
    server = text(call, "github-server-url", str(call.github.get("server_url") or "https://github.com"))
    return f"{server.rstrip('/')}/{repository}"


def _depth(call: ActionCall) -> int:
    try:
        depth = math.floor(float(text(call, "fetch-depth", "1")))
    except (ValueError, OverflowError):
        return 0
    return max(depth, 0)


def _submodules(call: ActionCall) -> str:
    mode = text(call, "submodules").lower()
    return mode if mode in ("true", "recursive") else ""


CHECKOUT: Final = BuiltInAction(
    main=_check_out,
    inputs=(
        *("repository", "ref", "token", "ssh-key", "ssh-known-hosts", "ssh-strict", "ssh-user", "persist-credentials"),
        *("path", "clean", "filter", "sparse-checkout", "sparse-checkout-cone-mode", "fetch-depth", "fetch-tags"),
        *("show-progress", "lfs", "submodules", "set-safe-directory", "github-server-url"),
    ),
)
