"""`actions/download-artifact` and `actions/upload-artifact/merge`.

Source: actions/download-artifact, action.yml and src/download-artifact.ts; actions/upload-artifact, merge/action.yml.
"""

import os
import re
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final

import regex
from wcmatch import fnmatch

from coterie.actions.runner.built_in.action import ActionCall, ActionFailed, BuiltInAction, get_boolean_input, get_input
from coterie.actions.runner.built_in.helper_process import copy_to_job, generate_file_name, run_helper
from coterie.actions.runner.built_in.upload_artifact import RETENTION_INPUT, upload_files
from coterie.actions.runner.output.matcher_file import estimate_expanded_chars
from coterie.formats.artifact_file import check_artifact_name, compute_artifact_id
from coterie_protocols.clock.ops import Artifact
from coterie_protocols.errors import UserError
from coterie_protocols.policy import DeniedByPolicy
from coterie_protocols.results import ARTIFACT_UNAVAILABLE
from coterie_protocols.workflow.authority.token_permissions import WRITE_ALL, has_permission, resolve_permissions

_REFS_BEFORE_V5: Final = re.compile(
    r"v?[1-4](?:[.-].*)?|(?:"
    r"158ca71f7c|1ac47ba4b6|1de1dea89c|246d7188e7|381af06b42|3be87be14a|4a7a711286|65a9edc588|6b208ae046|"
    r"7a1cd3216c|80d2d4023c|87c55149d9|8caf195ad4|95815c38cf|9782bd6a98|9bc31d5ccc|9c19ed7fe5|a9bc5e6ef2|"
    r"ad191675b4|b14cf4c926|b3cedea9be|c3f5d00c87|c850b930e6|cbed621e49|cc20338598|d3f86a106a|eaceaf801f|"
    r"f023be2c48|f144d3c391|f44cd7b40b|f8e41fbffe|fa0a91b85d|fb598a63ae"
    r")[0-9a-f]{30}"
)
"""The tags of all releases from v1 to v4, and most of their commits, since workflows often pin actions by commit."""
_MISMATCH_POLICIES: Final = ("ignore", "info", "warn", "error")


async def _download(call: ActionCall) -> None:
    on_mismatch = get_input(call, "digest-mismatch", "error")
    if on_mismatch not in _MISMATCH_POLICIES:  # blobs are content-addressed, so a mismatch cannot occur
        raise ActionFailed(
            f"Invalid value for 'digest-mismatch': '{on_mismatch}'. Valid options are: {', '.join(_MISMATCH_POLICIES)}"
        )
    merge, unpack = get_boolean_input(call, "merge-multiple"), not get_boolean_input(call, "skip-decompress")
    directory = _get_download_dir(call)
    artifacts = _select_artifacts(call)
    if artifacts:
        call.write("Preparing to download the following artifacts:")
    for artifact in artifacts:
        call.write(
            f"- {artifact.name} (ID: {compute_artifact_id(artifact)}, Size: {artifact.size_bytes}, "
            f"Expected CID: {artifact.blob})"
        )
    flatten_single = bool(get_input(call, "name")) or not _is_before_v5(call.action_ref)
    flatten = merge or (len(artifacts) == 1 and flatten_single)
    if not (flatten and unpack):
        check_names(artifacts)
    for artifact in artifacts:
        await unpack_artifact(call, artifact, directory if flatten else os.path.join(directory, artifact.name), unpack)
    call.write(f"Total of {len(artifacts)} artifact(s) downloaded")
    call.outputs["download-path"] = directory


def _is_before_v5(ref: str) -> bool:
    """Return whether `ref` is v4 or older.

    In those versions, even a single artifact gets a subdirectory unless it is requested by name.
    """
    return _REFS_BEFORE_V5.fullmatch(ref) is not None


def _get_download_dir(call: ActionCall) -> str:
    path = get_input(call, "path")
    if path.startswith("~"):
        path = call.variables["HOME"] + path[1:]
    return os.path.normpath(os.path.join(call.source_dir, path))


def _is_current_run(call: ActionCall) -> bool:
    return get_input(call, "run-id") in ("", str(call.github.get("run_id") or ""))


def _require_permission(call: ActionCall) -> None:
    """Apply the declared `permissions` if the step passes the job's token. Those of another token are unknown."""
    repository = call.submission.payload.get("repository")
    is_private = isinstance(repository, Mapping) and repository.get("private")
    token = get_input(call, "github-token")
    if is_private and token and token == call.github.get("token"):
        permissions = resolve_permissions(call.submission, str(call.github.get("job")), default=WRITE_ALL)
        if not has_permission(permissions, "actions", "read"):
            raise ActionFailed("Unable to download artifact(s) of another run: add `actions: read` to `permissions`")


def _select_artifacts(call: ActionCall) -> Sequence[Artifact]:
    name, ids, pattern = get_input(call, "name"), get_input(call, "artifact-ids"), get_input(call, "pattern")
    run = get_input(call, "run-id")
    is_current_run = _is_current_run(call)
    if not is_current_run:
        _require_permission(call)
    try:
        available = call.store.list_artifacts() if is_current_run else call.store.list_run_artifacts(run)
    except DeniedByPolicy:
        raise  # another machine can run the job
    except UserError as error:
        raise ActionFailed(f"Unable to download artifact(s): {error.message}; {error.hint}") from None
    if not available and not is_current_run:
        call.write(f"No artifacts of run {run} were found.")
    if name and ids:
        raise ActionFailed("Inputs 'name' and 'artifact-ids' cannot be used together. Please specify only one.")
    if name:
        return _select_required(
            call, available, lambda artifact: artifact.name == name, f"Artifact not found for name: {name}"
        )
    if ids:
        return _select_by_id(call, available, ids)
    if pattern:
        call.write(f"Filtering artifacts by pattern '{pattern}'")
        return _select_by_pattern(available, pattern)
    call.write("No input name, artifact-ids or pattern filtered specified, downloading all artifacts")
    return available


def _select_by_pattern(available: Sequence[Artifact], pattern: str) -> Sequence[Artifact]:
    names = set(select_names((artifact.name for artifact in available), pattern))
    return [artifact for artifact in available if artifact.name in names]


def _select_by_id(call: ActionCall, available: Sequence[Artifact], ids: str) -> Sequence[Artifact]:
    requested_ids = [_parse_id(item.strip()) for item in ids.split(",") if item.strip()]
    if not requested_ids:
        raise ActionFailed("No valid artifact IDs provided in 'artifact-ids' input")
    selected = _select_required(
        call,
        available,
        lambda artifact: compute_artifact_id(artifact) in requested_ids,
        "None of the provided artifact IDs were found",
    )
    missing = set(requested_ids) - {compute_artifact_id(artifact) for artifact in selected}
    if missing:
        call.warn(f"Could not find the following artifact IDs: {', '.join(map(str, sorted(missing)))}")
    return selected


def _parse_id(value: str) -> int:
    match = re.match(r"\d+", value)
    if match is None:
        raise ActionFailed(f"Invalid artifact ID: '{value}'. Must be a number.")
    return int(match[0])


def _select_required(
    call: ActionCall, available: Sequence[Artifact], predicate: Callable[[Artifact], bool], error_message: str
) -> Sequence[Artifact]:
    selected = [artifact for artifact in available if predicate(artifact)]
    if not selected:
        names = ", ".join(f"{artifact.name} (ID: {compute_artifact_id(artifact)})" for artifact in available)
        advice = "; add the uploading job to this job's `needs`" if _is_current_run(call) else ""
        hint = f"the run has {names}" if names else f"the run has no artifacts{advice}"
        raise ActionFailed(f"Unable to download artifact(s): {error_message}; {hint}")
    return selected


def check_names(artifacts: Iterable[Artifact]) -> None:
    """Validate the names of artifacts that will be used as file or directory names. Raise ActionFailed if invalid."""
    try:
        for artifact in artifacts:
            check_artifact_name(artifact.name)
    except UserError as error:
        raise ActionFailed(error.message) from None


async def unpack_artifact(call: ActionCall, artifact: Artifact, directory: str, unpack: bool = True) -> None:
    """Extract an artifact into a directory of the job. Raise ActionFailed if no member has it any more."""
    try:
        blob = await call.store.fetch(artifact.blob)
    except UserError as error:
        raise ActionFailed(
            f"{ARTIFACT_UNAVAILABLE} '{artifact.name}': {error.message}. To create it again, rerun the whole workflow."
        ) from None
    archive = await copy_to_job(call, blob, "artifact")
    await run_helper(
        call, "files.artifact.unpack", archive=archive, directory=directory, name=artifact.name, unpack=unpack
    )


DOWNLOAD_ARTIFACT: Final = BuiltInAction(
    main=_download,
    enters_container=True,
    inputs=(
        *("name", "artifact-ids", "path", "pattern", "merge-multiple", "run-id"),
        *("skip-decompress", "digest-mismatch", "github-token"),
    ),
    unneeded={"repository": "`run-id` identifies the run"},
)


async def _merge(call: ActionCall) -> None:
    name, pattern = get_input(call, "name", "merged-artifacts"), get_input(call, "pattern", "*")
    separate, delete = get_boolean_input(call, "separate-directories"), get_boolean_input(call, "delete-merged")
    artifacts = _select_by_pattern(call.store.list_artifacts(), pattern)
    if not artifacts:
        raise ActionFailed(f"No artifacts found matching pattern '{pattern}'")
    if separate:
        check_names(artifacts)
    directory = call.exchange.get_path(generate_file_name("merge"))
    for artifact in artifacts:
        await unpack_artifact(call, artifact, f"{directory}/{artifact.name}" if separate else directory)
    if not await upload_files(call, name, directory, overwrite=False):
        raise ActionFailed(f"There are no files in the {len(artifacts)} artifact(s)")
    call.write(f"The {len(artifacts)} artifact(s) have been successfully merged!")
    if delete:
        for artifact in artifacts:
            call.store.delete_artifact(artifact.name)
            await call.store.publish_artifact(artifact)


MERGE_ARTIFACTS: Final = BuiltInAction(
    main=_merge,
    enters_container=True,
    inputs=("name", "pattern", "separate-directories", "compression-level", "delete-merged", "include-hidden-files"),
    unneeded=RETENTION_INPUT,
)


MATCH_S_MAX: Final = 1.0
"""The CPU time for all matches of one pattern. Nested groups such as `*(*a)` can cause catastrophic backtracking."""
PATTERN_CHARS_MAX: Final = 2048
EXPANDED_CHARS_MAX: Final = 64 * 1024
"""The limit on a pattern with its braces expanded, and on each regular expression. Compiling has no timeout."""
_FLAGS: Final = fnmatch.BRACE | fnmatch.EXTMATCH | fnmatch.CASE | fnmatch.FORCEUNIX


def select_names(names: Iterable[str], pattern: str) -> list[str]:
    """Return the names that match the glob `pattern`. Raise ActionFailed if that would take too long."""
    if pattern.startswith("#"):
        return []  # a comment
    if len(pattern) > PATTERN_CHARS_MAX:
        raise ActionFailed(f"the pattern is longer than {PATTERN_CHARS_MAX} characters")
    positive_pattern = pattern.lstrip("!")
    negated = (len(pattern) - len(positive_pattern)) % 2 == 1
    until_s = time.thread_time() + MATCH_S_MAX

    def matches(expression: str, name: str) -> bool:
        remaining_s = until_s - time.thread_time()
        if remaining_s <= 0 or estimate_expanded_chars(expression) > EXPANDED_CHARS_MAX:
            raise TimeoutError
        return regex.fullmatch(expression, name, timeout=remaining_s) is not None

    try:
        expressions, _ = fnmatch.translate(
            positive_pattern, flags=_FLAGS, limit=EXPANDED_CHARS_MAX // max(len(pattern), 64)
        )
        return [name for name in names if any(matches(expression, name) for expression in expressions) != negated]
    except (TimeoutError, RecursionError):
        raise ActionFailed(f"matching the pattern '{pattern}' timed out") from None
