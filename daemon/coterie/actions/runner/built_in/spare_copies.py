"""Gives spare copies to the helpers of `actions/checkout` and `actions/cache`, and requests new ones."""

from collections.abc import Iterable
from typing import NamedTuple

from coterie.actions.runner.built_in.action import ActionCall
from coterie.actions.runner.built_in.helper_process import generate_file_name, run_helper
from coterie.actions.runner.spares import Recipe, SpareKey
from coterie_protocols.clock.job_files import Cache
from coterie_protocols.workflow.authority.job_authority import get_planned_authority
from coterie_protocols.workflow.model import Json


class TakenSpare(NamedTuple):
    """A spare in a job's exchange directory. `argument` has the fields of the job helpers' `SpareFiles`."""

    key: SpareKey
    argument: dict[str, Json]


def _take(call: ActionCall, keys: Iterable[SpareKey]) -> TakenSpare | None:
    """Move the first of these spares that is ready into the exchange directory.

    The daemon goes no further into the job's directories. A helper does the rest, with the job's privileges.
    """
    if call.spares is None:
        return None
    for key in keys:
        if (directory := call.spares.spares.take(key, call.spares.job)) is None:
            continue
        if not call.exchange.move_in(directory, name := generate_file_name("spare")):
            call.spares.spares.discard(directory)
            return None
        mounts: list[Json] = [[str(call.workspace.root), str(call.workspace.root)]]
        for path in (call.workspace.source, call.workspace.home):
            mounts.append([str(call.to_action(path)), str(path)])
        return TakenSpare(key, {"directory": call.exchange.get_path(name), "mounts": mounts})
    return None


async def confirm_use(call: ActionCall, taken: TakenSpare, response: dict[str, Json]) -> bool:
    """Return whether a helper has used a spare. If not, remove it, so that it does not count toward `job_disk`."""
    if call.spares is None or response.get("used_spare"):
        return True
    call.spares.spares.refuse(taken.key, call.spares.job)
    await run_helper(call.on_host(), "git.container_checkout.remove", directory=taken.argument["directory"])
    return False


def take_cache(call: ActionCall, cache: Cache) -> TakenSpare | None:
    """Take the spare of a cache that the job may restore."""
    return _take(call, [SpareKey(cache.version, cache.scope, cache.blob)])


def request_cache(call: ActionCall, cache: Cache, compression: str, superseded_blob: str = "") -> None:
    """Request a spare of a cache that the job has restored or saved, instead of one of an older cache in its scope."""
    if call.spares is not None:
        call.spares.spares.forget(SpareKey(cache.version, cache.scope, superseded_blob))
        recipe = Recipe("prepare_cache", cache.blob, {"compression": compression})
        call.spares.request(SpareKey(cache.version, cache.scope, cache.blob), recipe, cache.size_bytes)


def take_checkout(call: ActionCall) -> TakenSpare | None:
    """Take a checkout of an earlier commit, from a scope whose caches the job may restore.

    Untrusted code gets only its own scope's, because a submitted tree can have changes that were never published.
    """
    if call.spares is None or "restore" not in call.spares.cache_access:
        return None
    authority = get_planned_authority(call.submission)
    scopes = authority.cache_scopes if authority.is_trusted else authority.cache_scopes[:1]
    return _take(call, (SpareKey("checkout", scope) for scope in scopes))


def take_tree(call: ActionCall) -> TakenSpare | None:
    """Take the spare of a source tree without Git history. Nothing could update it, so it must be of the same blob."""
    if call.spares is None or call.spares.source is None or "restore" not in call.spares.cache_access:
        return None
    key = SpareKey("tree", get_planned_authority(call.submission).cache_scopes[0])
    return _take(call, [key]) if call.spares.spares.is_built_from(key, call.spares.source) else None


def request_checkout(call: ActionCall, *, has_commit: bool) -> None:
    """Request a spare of the run's source tree, if the job may save caches."""
    if call.spares and call.spares.source and call.source and "save" in call.spares.cache_access:
        kind = "checkout" if has_commit else "tree"
        key = SpareKey(kind, get_planned_authority(call.submission).cache_scopes[0])
        call.spares.request(key, Recipe(f"prepare_{kind}", call.spares.source, {}), call.source.stat().st_size)
