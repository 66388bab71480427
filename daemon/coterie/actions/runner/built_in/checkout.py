"""`actions/checkout`: checks out the submitted source tree as a Git repository, or checks out another repository.

Source: actions/checkout, action.yml and src/input-helper.ts.
"""

import math
import os
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import trio

from coterie.actions.runner.actions.action_sources import WITHHELD_HINT
from coterie.actions.runner.built_in.action import (
    ActionCall,
    ActionFailed,
    BuiltInAction,
    get_input,
    get_lenient_boolean_input,
    get_multiline_input,
    search_job_path,
)
from coterie.actions.runner.built_in.fork_checkout import find_approved_target, selects_dependabot, selects_fork
from coterie.actions.runner.built_in.helper_process import copy_to_job, generate_file_name, run_helper
from coterie.actions.runner.built_in.large_source_files import add_large_files, find_large_files
from coterie.actions.runner.built_in.spare_copies import confirm_use, request_checkout, take_checkout, take_tree
from coterie.actions.runner.job_helpers.git.git_program import KEY_VARIABLE, TOKEN_VARIABLE
from coterie.actions.runner.jobs.contexts import REMOTE_VARIABLE
from coterie.source.attributes import ATTRIBUTES_ARTIFACT
from coterie.source.extraction import measure_history
from coterie.source.git.git_view import git_view
from coterie.source.history import append_history, find_ref
from coterie.source.requirements import may_deepen
from coterie_protocols.errors import UserError
from coterie_protocols.workflow.authority.job_authority import get_planned_authority
from coterie_protocols.workflow.model import Json, Submission
from coterie_protocols.workflow.planning.static_contexts import get_host_urls


async def _check_out(call: ActionCall) -> None:
    directory = _get_checkout_dir(call)
    run_repository = str(call.github.get("repository") or "")
    repository = get_input(call, "repository", run_repository)
    _refuse_untrusted_code(call, repository)
    is_run_repository = repository.lower() == run_repository.lower()
    if is_run_repository and call.source is None:
        raise ActionFailed("cannot check out: the run was submitted without a source tree")
    url, ref = "" if is_run_repository else _build_url(call, repository), get_input(call, "ref")
    event, payload = call.submission.event, call.submission.payload
    approved = find_approved_target(event, payload, repository, ref, is_own=is_run_repository)
    mirror = None if is_run_repository or approved else call.find_mirror(*repository.split("/"))
    if call.withholds_mirrors and not is_run_repository:
        call.write(f"Fetching {repository} from its host. {WITHHELD_HINT}")
    large_files = await find_large_files(call) if is_run_repository else []
    # Restoring the attributes needs all files, so with large ones, it is left to `add_large_files`.
    attributes = await _copy_attributes(call) if is_run_repository and not large_files else ""
    has_files = is_run_repository and await _move_spare_tree(call, directory, attributes)
    if call.source is not None and is_run_repository:
        archive = "" if has_files else await _copy_source(call, call.source)
    else:
        archive = await _export_mirror(call, mirror, url, ref) if mirror is not None else ""
    provenance = call.submission.git.provenance
    is_fetched = call.submission.git.is_packed_by_poller
    options = _build_options(call, "" if is_run_repository and _is_submitted(call, ref, is_fetched) else ref)
    if approved and (options["ref"] or not is_run_repository):
        options |= {"ref": approved[0] or approved[1], "pinned": approved[1]}
    if is_run_repository:
        hosted_url = provenance.url if provenance and provenance.host_type != "directory" and is_fetched else ""
        options |= {
            "origin": call.on_host().variables.get(REMOTE_VARIABLE) or hosted_url,
            "fetched": is_fetched,
            "deepens": may_deepen(call.job_steps),
            "own": True,
            "attributes": attributes,
        }
        options["run_ref"] = "" if is_fetched or not call.github.get("sha") else call.github.get("ref") or ""
    with call.trace.check_out() as git_dirs:
        response = {} if has_files else await _run_checkout(call, directory, archive, url, options)
        if response.get("commit") and response.get("has_repository", True):
            source = call.workspace.root.resolve() / call.workspace.source.relative_to(call.workspace.root)
            git_dirs.add(source / Path(directory).relative_to(call.source_dir) / ".git")
    if large_files:
        await add_large_files(call, large_files, await _copy_attributes(call))
    if response.get("has_extra_history"):  # another commit with this tree would not have it
        call.trace.record_commit()
    if is_run_repository:
        request_checkout(call, has_commit=bool(response.get("commit")))
    call.outputs["commit"] = str(response.get("commit") or "")
    is_source_tree = is_run_repository and (not options["ref"] or call.outputs["commit"] == call.github.get("sha"))
    if is_source_tree and call.on_checkout is not None:
        await call.on_checkout(call, directory)
    default_ref = call.github.get("ref") if is_run_repository else response.get("branch")
    call.outputs["ref"] = "" if ref.lower() == call.outputs["commit"] else ref or str(default_ref or "")


async def _copy_attributes(call: ActionCall) -> str:
    """Copy the times and modes of the source tree to the job, if the run has them, as commands and maps do."""
    if not call.store.has_artifact(ATTRIBUTES_ARTIFACT):  # after a listing, reuse would depend on all artifacts
        return ""
    [artifact] = (artifact for artifact in call.store.list_artifacts() if artifact.name == ATTRIBUTES_ARTIFACT)
    try:
        return await copy_to_job(call, await call.store.fetch(artifact.blob), "attributes")
    except UserError as error:
        raise ActionFailed(f"cannot fetch the times and modes of the source tree: {error.message}") from None


async def _move_spare_tree(call: ActionCall, directory: str, attributes: str) -> bool:
    """Return whether a spare has provided a tree without Git history. The job then needs no copy of the archive."""
    taken = take_tree(call)
    if taken is None:
        return False
    response = await run_helper(
        call, "spares.spare_tree.run", spare=taken.argument, directory=directory, attributes=attributes
    )
    return await confirm_use(call, taken, response)


async def _copy_source(call: ActionCall, source: Path) -> str:
    """Copy the source tree to the job. Its plain files are needed only for Git LFS, or on a machine without git."""
    has_git = await search_job_path("git", call.host_variables, call.workspace)
    uses_pack = has_git and not get_lenient_boolean_input(call, "lfs")
    bytes_max = await trio.to_thread.run_sync(measure_history, source) if uses_pack else None
    return await copy_to_job(call, source, "source", bytes_max)


async def _run_checkout(
    call: ActionCall, directory: str, archive: str, url: str, options: dict[str, Json]
) -> dict[str, Json]:
    """Run the helper. If a job container lacks the programs, use the machine's and copy the result into it."""
    env = {TOKEN_VARIABLE: _select_token(call, url), KEY_VARIABLE: get_input(call, "ssh-key")}
    if call.container is None or not (reason := await _explain_missing_git(call, options)):
        return await _run_with_spare(call, env, options, directory=directory, archive=archive, url=url)
    call.write(f"Using the machine's git, because {reason}.")
    host, staging_dir = call.on_host(), call.exchange.get_path(generate_file_name("checkout"))
    inputs: dict[str, Json] = {**options, "staged": True}
    response = await _run_with_spare(host, env, inputs, directory=staging_dir, archive=archive, url=url)
    response |= await run_helper(
        call,
        "git.container_checkout.copy",
        source=staging_dir,
        directory=directory,
        clean=options["clean"],
        safe=options["safe"],
    )
    await run_helper(host, "git.container_checkout.remove", directory=staging_dir)
    return response


async def _run_with_spare(
    call: ActionCall, env: dict[str, str], inputs: dict[str, Json], **request: Json
) -> dict[str, Json]:
    taken = take_checkout(call) if inputs.get("own") else None
    response = await run_helper(
        call, "git.checkout.run", env, inputs=inputs, spare=taken.argument if taken else None, **request
    )
    if taken:
        await confirm_use(call, taken, response)
    return response


async def _explain_missing_git(call: ActionCall, options: dict[str, Json]) -> str:
    if REMOTE_VARIABLE in call.host_variables and REMOTE_VARIABLE not in call.variables:
        return "github.token does not work in the container"
    programs: list[Json] = [*(["git-lfs"] if options["lfs"] else []), *(["ssh"] if get_input(call, "ssh-key") else [])]
    missing = (await run_helper(call, "git.container_checkout.find_missing", programs=programs)).get("missing")
    return f"the container lacks {missing}" if missing else ""


def _refuse_untrusted_code(call: ActionCall, repository: str) -> None:
    event, payload, ref = call.submission.event, call.submission.payload, get_input(call, "ref")
    if get_lenient_boolean_input(call, "allow-unsafe-pr-checkout"):
        return
    if selects_fork(event, payload, repository, ref):
        owner = "a fork"
    elif _excludes_dependabot(call.submission) and selects_dependabot(event, payload, ref):
        owner = "Dependabot"
    else:
        return
    raise ActionFailed(
        f"refusing to check out {owner}'s code in a {event} run, which has the repository's secrets and token. "
        "If no step executes that code, set `allow-unsafe-pr-checkout: true`"
    )


def _excludes_dependabot(submission: Submission) -> bool:
    """Return whether a run has more authority than Dependabot's code.

    Outside a recorded repository, a pull request is simulated, and the user has chosen to run that code.
    """
    is_simulated = submission.event == "pull_request_target" and submission.git.provenance is None
    return not is_simulated and get_planned_authority(submission).is_trusted


def _select_token(call: ActionCall, url: str) -> str:
    """Return the token for `url`, or for the run's repository if it is empty. `github.token` stays on its host."""
    job_token = str(call.github.get("token") or "")
    token = get_input(call, "token", job_token)
    is_other_host = url and not url.lower().startswith(f"{call.github.get('server_url')}/".lower())
    return "" if is_other_host and token == job_token else token


def _is_submitted(call: ActionCall, ref: str, is_fetched: bool) -> bool:
    """Return whether `ref` names the submitted tree of a pull request. A simulated one has no separate head."""
    run_ref = str(call.github.get("ref") or "")
    names = (run_ref,) if is_fetched else (run_ref, f"{run_ref.removesuffix('merge')}head")
    return run_ref.startswith("refs/pull/") and ref in names


async def _export_mirror(call: ActionCall, mirror: Path, url: str, ref: str) -> str:
    """Copy the required part of a mirror to the job as an archive, since the job may not have access to the mirror."""
    depth = 0 if _get_depth(call) != 1 or get_lenient_boolean_input(call, "fetch-tags") else 1
    with TemporaryDirectory(prefix="coterie-mirror-") as directory:
        archive = Path(directory) / "mirror.tar"
        try:
            await trio.to_thread.run_sync(_pack_mirror, mirror, archive, url, ref, depth)
        except UserError as error:
            raise ActionFailed(str(error)) from None
        return await copy_to_job(call, archive, "mirror")


def _pack_mirror(mirror: Path, archive: Path, url: str, ref: str, depth: int) -> None:
    with git_view(mirror) as view:
        name, commit = find_ref(view, ref)
        append_history(archive, view, depth, commit, name, url)


def _get_checkout_dir(call: ActionCall) -> str:
    workspace = str(call.source_dir)
    directory = os.path.normpath(os.path.join(workspace, get_input(call, "path")))
    if not f"{directory}/".startswith(f"{workspace}/"):
        raise ActionFailed(f"Repository path '{directory}' is not under '{workspace}'")
    return directory


def _build_options(call: ActionCall, ref: str) -> dict[str, Json]:
    sparse: list[Json] = [*get_multiline_input(call, "sparse-checkout")]
    return {
        "ref": ref,
        "depth": _get_depth(call),
        "tags": get_lenient_boolean_input(call, "fetch-tags"),
        "clean": get_lenient_boolean_input(call, "clean", True),
        "submodules": _get_submodule_mode(call),
        "lfs": get_lenient_boolean_input(call, "lfs"),
        "sparse": sparse,
        "cone": get_lenient_boolean_input(call, "sparse-checkout-cone-mode", True),
        "safe": get_lenient_boolean_input(call, "set-safe-directory", True),
        "persist": get_lenient_boolean_input(call, "persist-credentials", "persist-credentials" not in call.inputs),
        "filter": get_input(call, "filter"),
        "ssh_user": get_input(call, "ssh-user", "git"),
        "ssh_hosts": get_input(call, "ssh-known-hosts"),
        "ssh_strict": get_lenient_boolean_input(call, "ssh-strict", True),
    }


def _build_url(call: ActionCall, repository: str) -> str:
    """Return the URL of another repository."""
    if repository.count("/") != 1 or not all(repository.split("/")):
        raise ActionFailed(f"Invalid repository '{repository}'. Expected format {{owner}}/{{repo}}.")
    server = get_input(call, "github-server-url", get_host_urls(call.submission.git)["server_url"])
    return f"{server.rstrip('/')}/{repository}"


def _get_depth(call: ActionCall) -> int:
    try:
        depth = math.floor(float(get_input(call, "fetch-depth", "1")))
    except (ValueError, OverflowError):
        return 0
    return max(depth, 0)


def _get_submodule_mode(call: ActionCall) -> str:
    mode = get_input(call, "submodules").lower()
    return mode if mode in ("true", "recursive") else ""


CHECKOUT: Final = BuiltInAction(
    main=_check_out,
    enters_container=True,
    inputs=(
        *("repository", "ref", "token", "ssh-key", "ssh-known-hosts", "ssh-strict", "ssh-user", "persist-credentials"),
        *("path", "clean", "filter", "sparse-checkout", "sparse-checkout-cone-mode", "fetch-depth", "fetch-tags"),
        *("lfs", "submodules", "set-safe-directory", "github-server-url", "allow-unsafe-pr-checkout"),
    ),
    unneeded={"show-progress": "progress is never shown"},
)
