"""`actions/download-artifact` and `actions/upload-artifact/merge`: what jobs of the run have kept, in the workspace.

Source: actions/download-artifact, action.yml and src/download-artifact.ts; actions/upload-artifact, merge/action.yml.
"""

import os
import re
from collections.abc import Callable, Iterable, Sequence
from typing import Final

import regex
from wcmatch import fnmatch

from coterie.formats.artifact_file import artifact_number, check_artifact_name
from coterie.runner.built_in.action import ActionCall, ActionFailed, BuiltInAction, flag, text
from coterie.runner.built_in.in_job import in_job, lend, new_name
from coterie.runner.built_in.upload_artifact import upload_files
from coterie_protocols.clock.ops import Artifact
from coterie_protocols.errors import UserError

_BEFORE_5: Final = re.compile(
    r"v?[1-4](?:[.-].*)?|(?:"
    r"158ca71f7c|1ac47ba4b6|1de1dea89c|246d7188e7|381af06b42|3be87be14a|4a7a711286|65a9edc588|6b208ae046|"
    r"7a1cd3216c|80d2d4023c|87c55149d9|8caf195ad4|95815c38cf|9782bd6a98|9bc31d5ccc|9c19ed7fe5|a9bc5e6ef2|"
    r"ad191675b4|b14cf4c926|b3cedea9be|c3f5d00c87|c850b930e6|cbed621e49|cc20338598|d3f86a106a|eaceaf801f|"
    r"f023be2c48|f144d3c391|f44cd7b40b|f8e41fbffe|fa0a91b85d|fb598a63ae"
    r")[0-9a-f]{30}"
)
"""The names of all releases from 1 to 4, and the commits of most: careful people name an action by its commit."""
_ON_MISMATCH: Final = ("ignore", "info", "warn", "error")


async def _download(call: ActionCall) -> None:
    on_mismatch = text(call, "digest-mismatch", "error")
    if on_mismatch not in _ON_MISMATCH:  # a blob is its digest, so there is no mismatch to act upon
        raise ActionFailed(
            f"Invalid value for 'digest-mismatch': '{on_mismatch}'. Valid options are: {', '.join(_ON_MISMATCH)}"
        )
    merge, unpack = flag(call, "merge-multiple"), not flag(call, "skip-decompress")
    folder = _folder(call)
    artifacts = _wanted(call)
    if artifacts:
        call.write("Preparing to download the following artifacts:")
    for artifact in artifacts:
        call.write(
            f"- {artifact.name} (ID: {artifact_number(artifact)}, Size: {artifact.size_bytes}, "
            f"Expected CID: {artifact.blob})"
        )
    one_is_bare = bool(text(call, "name")) or not _is_before_5(str(call.github.get("action_ref") or ""))
    together = merge or (len(artifacts) == 1 and one_is_bare)
    if not (together and unpack):
        check_names(artifacts)
    for artifact in artifacts:
        await unpack_artifact(call, artifact, folder if together else os.path.join(folder, artifact.name), unpack)
    call.write(f"Total of {len(artifacts)} artifact(s) downloaded")
    call.outputs["download-path"] = folder


def _is_before_5(ref: str) -> bool:
    """Is it an early version? Up to 4 each artifact that was not asked for by name got a folder, even a single one."""
    return _BEFORE_5.fullmatch(ref) is not None


def _folder(call: ActionCall) -> str:
    given = text(call, "path")
    if given.startswith("~"):
        given = call.variables["HOME"] + given[1:]
    return os.path.normpath(os.path.join(call.workspace.source, given))


def _wanted(call: ActionCall) -> Sequence[Artifact]:
    name, numbers, pattern = text(call, "name"), text(call, "artifact-ids"), text(call, "pattern")
    run = text(call, "run-id")
    own = run in ("", str(call.github.get("run_id") or ""))
    present = call.store.artifacts() if own else call.store.artifacts_of(run)
    if name and numbers:
        raise ActionFailed("Inputs 'name' and 'artifact-ids' cannot be used together. Please specify only one.")
    if name:
        return _required(present, lambda artifact: artifact.name == name, f"Artifact not found for name: {name}")
    if numbers:
        return _numbered(call, present, numbers)
    if pattern:
        call.write(f"Filtering artifacts by pattern '{pattern}'")
        return [artifact for artifact in present if name_matches(artifact.name, pattern)]
    call.write("No input name, artifact-ids or pattern filtered specified, downloading all artifacts")
    return present


def _numbered(call: ActionCall, present: Sequence[Artifact], numbers: str) -> Sequence[Artifact]:
    wanted = [_number(given.strip()) for given in numbers.split(",") if given.strip()]
    if not wanted:
        raise ActionFailed("No valid artifact IDs provided in 'artifact-ids' input")
    found = _required(
        present,
        lambda artifact: artifact_number(artifact) in wanted,
        "None of the provided artifact IDs were found",
    )
    missing = set(wanted) - {artifact_number(artifact) for artifact in found}
    if missing:
        call.warn(f"Could not find the following artifact IDs: {', '.join(map(str, sorted(missing)))}")
    return found


def _number(given: str) -> int:
    found = re.match(r"\d+", given)
    if found is None:
        raise ActionFailed(f"Invalid artifact ID: '{given}'. Must be a number.")
    return int(found[0])


def _required(present: Sequence[Artifact], is_wanted: Callable[[Artifact], bool], otherwise: str) -> Sequence[Artifact]:
    found = [artifact for artifact in present if is_wanted(artifact)]
    if not found:
        names = ", ".join(f"{artifact.name} (ID: {artifact_number(artifact)})" for artifact in present)
        there = f"the run has {names}" if names else "the run has none: does this job `needs` the one that uploads it?"
        raise ActionFailed(f"Unable to download artifact(s): {otherwise}; {there}")
    return found


def check_names(artifacts: Iterable[Artifact]) -> None:
    """Checks artifacts that give files or folders their names. Raises ActionFailed."""
    try:
        for artifact in artifacts:
            check_artifact_name(artifact.name)
    except UserError as error:
        raise ActionFailed(error.message) from None


async def unpack_artifact(call: ActionCall, artifact: Artifact, folder: str, unpack: bool = True) -> None:
    """Puts an artifact's files into a folder of the job. Raises ActionFailed where nobody has them any more."""
    try:
        blob = await call.store.bring(artifact.blob)
    except UserError as error:
        raise ActionFailed(f"Unable to download the artifact '{artifact.name}': {error.message}") from None
    lent = await lend(call, blob, "artifact")
    await in_job(call, "artifact.unpack", archive=lent, folder=folder, name=artifact.name, unpack=unpack)


DOWNLOAD_ARTIFACT: Final = BuiltInAction(
    main=_download,
    inputs=(
        *("name", "artifact-ids", "path", "pattern", "merge-multiple", "github-token", "repository", "run-id"),
        *("skip-decompress", "digest-mismatch"),
    ),
)


async def _merge(call: ActionCall) -> None:
    name, pattern = text(call, "name", "merged-artifacts"), text(call, "pattern", "*")
    apart, delete = flag(call, "separate-directories"), flag(call, "delete-merged")
    artifacts = [artifact for artifact in call.store.artifacts() if name_matches(artifact.name, pattern)]
    if not artifacts:
        raise ActionFailed(f"No artifacts found matching pattern '{pattern}'")
    if apart:
        check_names(artifacts)
    folder = call.exchange.path(new_name("merge"))
    for artifact in artifacts:
        await unpack_artifact(call, artifact, f"{folder}/{artifact.name}" if apart else folder)
    if not await upload_files(call, name, folder, overwrite=False):
        raise ActionFailed(f"There are no files in the {len(artifacts)} artifact(s)")
    call.write(f"The {len(artifacts)} artifact(s) have been successfully merged!")
    if delete:
        for artifact in artifacts:
            call.store.drop_artifact(artifact.name)


MERGE_ARTIFACTS: Final = BuiltInAction(main=_merge)


MATCH_S_MAX: Final = 0.1
"""Groups within groups, such as `*(*a)`, can be tried in more ways than there is time."""
_FLAGS: Final = fnmatch.BRACE | fnmatch.EXTMATCH | fnmatch.CASE | fnmatch.FORCEUNIX


def name_matches(name: str, pattern: str) -> bool:
    """Does the pattern stand for this name? Raises ActionFailed where that takes too long."""
    if pattern.startswith("#"):
        return False  # a comment
    bare = pattern.lstrip("!")
    negated = (len(pattern) - len(bare)) % 2 == 1
    expressions, _ = fnmatch.translate(bare, flags=_FLAGS)
    try:
        found = any(regex.fullmatch(each, name, timeout=MATCH_S_MAX) for each in expressions)
    except TimeoutError:
        raise ActionFailed(f"The pattern '{pattern}' takes too long to match") from None
    return found != negated
