"""`actions/cache`, `…/restore`, `…/save`, and the `cache` input of the setup actions.

Source: actions/cache, action.yml, {restore,save}/action.yml and src; actions/setup-node, src/cache-{restore,utils}.ts.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

import trio

from coterie.actions.runner.built_in.action import (
    ActionCall,
    ActionFailed,
    BuiltInAction,
    get_input,
    get_lenient_boolean_input,
    get_multiline_input,
    get_required_input,
)
from coterie.actions.runner.built_in.helper_process import copy_to_job, generate_file_name, get_response_int, run_helper
from coterie.actions.runner.built_in.spare_copies import confirm_use, request_cache, take_cache
from coterie.actions.runner.caches import (
    check_keys,
    compute_cache_version,
    find_matching_caches,
    get_cache_scopes,
    is_cache_available,
    list_cache_versions,
)
from coterie.actions.runner.files.exchange import UnexpectedFile
from coterie.actions.runner.files.hash_files import hash_files
from coterie.sandbox.workspace import translate_path
from coterie_protocols.clock.ops import Cache
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import UserError
from coterie_protocols.workflow.expressions import ExpressionError

_COMPRESSION: Final = "zstd"
_KEY_STATE, _MATCHED_STATE, _BLOB_STATE = "CACHE_KEY", "CACHE_RESULT", "CACHE_BLOB"


async def _restore(call: ActionCall) -> None:
    await _restore_and_report(call)


async def _restore_only(call: ActionCall) -> None:
    call.outputs["cache-primary-key"] = get_required_input(call, "key")
    matched = await _restore_and_report(call)
    if matched is not None:
        call.outputs["cache-matched-key"] = matched


async def _restore_and_report(call: ActionCall) -> str | None:
    """Return the key of the cache that was restored (or found, with `lookup-only`), or None on a miss."""
    key, paths = get_required_input(call, "key"), get_multiline_input(call, "path")
    get_required_input(call, "path")
    call.state[_KEY_STATE] = key
    keys = (key, *get_multiline_input(call, "restore-keys"))
    check_keys(keys)
    version = compute_cache_version(paths, _COMPRESSION)
    cache = await _restore_best_match(call, keys, version)
    call.trace.record_lookup(keys, version, cache)
    if cache is None:
        if get_lenient_boolean_input(call, "fail-on-cache-miss"):
            raise ActionFailed(f"Failed to restore cache entry. Exiting as fail-on-cache-miss is set. Input key: {key}")
        call.write(f"Cache not found for input keys: {', '.join(keys)}")
        return None
    call.state[_MATCHED_STATE] = cache.key
    call.outputs["cache-hit"] = "true" if _is_same_key(cache.key, key) else "false"
    return cache.key


async def _restore_best_match(call: ActionCall, keys: Sequence[str], version: str) -> Cache | None:
    """Restore the best matching cache that is still available on some member."""
    compressions = list_cache_versions(get_multiline_input(call, "path"))
    scopes = get_cache_scopes(call.submission)
    for cache in find_matching_caches(call.store.list_caches(), keys, version, scopes, compressions):
        compression = compressions[cache.version]
        if get_lenient_boolean_input(call, "lookup-only"):
            call.write(f"Cache found and can be restored from key: {cache.key}")
            return cache
        try:
            if not await _unpack(call, cache, compression):
                continue
        except (ActionFailed, UserError) as error:
            call.trace.record_restore(cache)  # some of its files may remain
            call.warn(f"Failed to restore: {error}")
            return None
        call.write(f"Cache restored from key: {cache.key} ({cache.size_bytes} B)")
        request_cache(call, cache, compression)
        call.state[_BLOB_STATE] = cache.blob
        return cache
    return None


async def _unpack(call: ActionCall, cache: Cache, compression: str) -> bool:
    """Put a cache's files in place. Return False if no member has it. Raise ActionFailed or UserError on failure."""
    patterns = "\n".join(get_multiline_input(call, "path"))
    if taken := take_cache(call, cache):
        call.trace.record_restore(cache)  # even a move that fails can leave files
        response = await run_helper(
            call,
            "spares.spare_cache.run",
            spare=taken.argument,
            patterns=patterns,
            in_container=call.container is not None,
        )
        if await confirm_use(call, taken, response):
            return True
    try:
        blob = await call.store.fetch(cache.blob)
    except UserError as error:
        call.write(f"Cache {cache.key} is no longer available: {error.message}")
        return False
    archive = await copy_to_job(call, blob, "cache")
    await run_helper(call, "files.cache.unpack", archive=archive, compression=compression, patterns=patterns)
    return True


async def _save_post_job(call: ActionCall) -> None:
    """Save the cache at the end of the job, if the job succeeded and the primary key was a miss."""
    if call.job_status != "success":
        call.write("The job did not succeed, not saving cache.")
        return
    key = call.state.get(_KEY_STATE) or get_input(call, "key")
    if _is_same_key(call.state.get(_MATCHED_STATE, ""), key):
        call.write(f"Cache hit occurred on the primary key {key}, not saving cache.")
        return
    await _save(call, key)


async def _save_only(call: ActionCall) -> None:
    get_required_input(call, "path")
    if not await _save(call, get_required_input(call, "key")):
        call.warn("Cache save failed.")


async def _save(call: ActionCall, key: str) -> bool:
    """Save the cache and return whether that succeeded. Errors are only warnings, since a cache is optional."""
    try:
        check_keys([key])
        return await _pack(call, key)
    except (ActionFailed, UnexpectedFile, UserError) as error:
        call.warn(f"Failed to save: {error}")
        return False


async def _pack(call: ActionCall, key: str) -> bool:
    paths = get_multiline_input(call, "path")
    scope = get_cache_scopes(call.submission)[0]
    for taken in list_cache_versions(paths):
        if await is_cache_available(call.store, Cache(key, taken, scope, Cid(""), 0)):
            problem = f"Unable to reserve cache with key {key}, another job may be creating this cache."
            call.write(f"Failed to save: {problem}")
            return False
    version = compute_cache_version(paths, _COMPRESSION)
    call.trace.unfinished_saves.add((key, version))
    archive_name = generate_file_name("cache")
    out = call.exchange.get_path(archive_name)
    response = await run_helper(call, "files.cache.pack", patterns="\n".join(paths), out=out, compression=_COMPRESSION)
    if not get_response_int(response, "paths"):
        call.trace.unfinished_saves.discard((key, version))  # an identical job would save nothing either
        raise ActionFailed(
            "Path Validation Error: Path(s) specified in the action for caching do(es) not exist, "
            "hence no cache is being saved."
        )
    with call.exchange.consume(archive_name) as file:
        blob = await trio.to_thread.run_sync(call.store.put_file, file)
        call.store.add_cache(cache := Cache(key, version, scope, blob, file.stat().st_size))
    await call.store.publish_cache(cache)
    request_cache(call, cache, _COMPRESSION, call.state.get(_BLOB_STATE, ""))
    call.write(f"Cache saved with key: {key}")
    return True


def _is_same_key(first: str, second: str) -> bool:
    return first.casefold() == second.casefold()


_ENTRY_INPUTS: Final = ("path", "key", "restore-keys")
_RESTORE_INPUTS: Final = (*_ENTRY_INPUTS, "fail-on-cache-miss", "lookup-only")
_CROSS_OS: Final = {"enableCrossOsArchive": "all jobs run on Linux"}
_UNNEEDED: Final = {**_CROSS_OS, "upload-chunk-size": "caches are not uploaded"}

CACHE: Final = BuiltInAction(
    main=_restore,
    post=_save_post_job,
    settled=("key", "restore-keys"),
    enters_container=True,
    inputs=_RESTORE_INPUTS,
    unsupported={"save-always": "as on GitHub, use actions/cache/save with `if: always()`"},
    unneeded=_UNNEEDED,
)
CACHE_RESTORE: Final = BuiltInAction(
    main=_restore_only, enters_container=True, inputs=_RESTORE_INPUTS, unneeded=_CROSS_OS
)
CACHE_SAVE: Final = BuiltInAction(main=_save_only, enters_container=True, inputs=("path", "key"), unneeded=_UNNEEDED)


_PATHS_STATE = "CACHE_PATHS"


class NoDependencyFiles(ActionFailed):
    """None of the files that determine a package cache's key exists."""


async def restore_packages(
    call: ActionCall,
    name: str,
    paths: Sequence[str],
    files: Sequence[str],
    fall_back: bool = False,
    restore: bool = True,
) -> None:
    """Restore `paths` from the cache that is keyed by the content of `files`.

    `files` holds glob patterns; the `cache-dependency-path` input overrides them. With `fall_back`, a cache for
    different content also matches. Without `restore`, the cache is only saved. Raise NoDependencyFiles.
    """
    patterns = get_input(call, "cache-dependency-path")
    files = [patterns] if patterns else files
    digest = ""
    for pattern in files:
        digest = digest or await _hash_dependency_files(call, pattern)
    if files and not digest:
        searched = " or ".join(files).replace("\n", ",")
        raise NoDependencyFiles(
            f"No file in {call.source_dir} matched to [{searched}], "
            "make sure you have checked out the target repository"
        )
    # The paths are part of a cache's identity, and differ between jobs that have no fixed paths.
    portable_dirs = ((str(call.source_dir), "."), (call.variables["HOME"], "~"))
    call.state[_PATHS_STATE] = "\n".join(translate_path(path, portable_dirs) for path in paths)
    key = call.state[_KEY_STATE] = f"{name}-{digest}"
    if restore:
        inputs = {"path": call.state[_PATHS_STATE], "key": key, "restore-keys": name if fall_back else ""}
        await _restore(replace(call, inputs=inputs))
    call.outputs.setdefault("cache-hit", "false")
    call.outputs |= {"cache-primary-key": key, "cache-matched-key": call.state.get(_MATCHED_STATE, "")}


async def save_packages(call: ActionCall) -> None:
    """Save the package cache at the end of the job, if the job succeeded and the primary key was a miss."""
    if _PATHS_STATE in call.state and CACHE.post is not None:
        await CACHE.post(replace(call, inputs={"path": call.state[_PATHS_STATE]}))


async def _hash_dependency_files(call: ActionCall, patterns: str) -> str:
    try:
        return await hash_files(call.processes, call.workspace, call.trace, call.leave_container(patterns).splitlines())
    except ExpressionError as error:
        raise ActionFailed(str(error)) from None
