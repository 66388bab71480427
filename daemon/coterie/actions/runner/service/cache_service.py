"""GitHub's cache service: version 2 (the results API, JSON over Twirp) and version 1 (REST).

Source: actions/toolkit, packages/cache/src/generated/results/api/v1/cache.ts, src/cache.ts and
src/internal/cacheHttpClient.ts.
"""

import hashlib
import os
import re
import secrets
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from itertools import count
from pathlib import Path
from typing import Any, Final

import trio

from coterie.actions.runner.caches import KEY_CHARS_MAX, KEYS_MAX, find_matching_caches, is_cache_available
from coterie.actions.runner.jobs.job_trace import JobTrace
from coterie.actions.runner.service.cache_pack import (
    PACKS_MAX,
    SMALL_BYTES_MAX,
    VERSION,
    Pack,
    copy_part,
    read_pack_untrusted,
)
from coterie.actions.runner.service.http import FilePart, HttpRequest, Response, ToolkitHttpError, build_json_response
from coterie.actions.runner.service.storage import URLS_MAX, ServedDownload, Storage
from coterie.node.ports.tasks import ArtifactStore
from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.clock.ops import CACHE_VERSION_CHARS_MAX, Cache
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import BadMessage, UserError

REST_PREFIX: Final = "/_apis/artifactcache/"
_RANGE_START: Final = re.compile(r"bytes (\d+)-")
_Key = tuple[str, str]


EARLY_MAX: Final = 4
"""The first caches of a step count as large, so that they are published immediately. Only compilers save more."""
SMALL_MAX: Final = 8
LARGE_MAX: Final = 16
"""The maximum numbers of small and large caches that a job stores individually. Other caches go into a pack.

The sum of the two limits leaves capacity for the caches of the built-in actions.
"""


class CacheService:
    """Serves the caches in `scopes`, in order of preference, and saves new caches in the first scope.

    Small caches are collected in `pack` and become visible to other jobs after `finish`. Keys for which `is_secret` is
    true are rejected, because keys are visible to all members.
    """

    def __init__(
        self,
        store: ArtifactStore,
        storage: Storage,
        scopes: Sequence[str],
        pack: Pack,
        is_secret: Callable[[str], bool] = lambda _: False,
        trace: JobTrace | None = None,
    ) -> None:
        self._trace = trace or JobTrace()
        self._store = store
        self._storage = storage
        self._scopes = scopes
        self._is_secret = is_secret
        self._uploads: dict[_Key, str] = {}
        self._numbers, self._next_numbers = BoundedCache[int, _Key](URLS_MAX), count(1)
        self._pack = pack
        self._pack_lock = trio.Lock()
        self._large_count = 0
        self._step_count = 0
        self._earlier_packs: dict[Cid, Mapping[Cache, FilePart]] = {}
        self._used: dict[Cache, FilePart] = {}

    def begin_step(self) -> None:
        self._step_count = 0

    async def finish(self) -> None:
        """Store the small caches. Raise UserError on failure.

        The most recent caches are always stored individually, because clients write their index last and look it up by
        key prefix. Packs do not support prefix lookups.
        """
        individual = list(self._pack.entries.items())[-SMALL_MAX:]
        if len(self._pack.entries) > SMALL_MAX:
            await trio.to_thread.run_sync(self._pack.finish, self._used)
            pack = Cache(secrets.token_hex(16), VERSION, self._scopes[0], Cid(""), 0)
            await self._store_file(pack, self._pack.path)
            self._trace.unfinished_saves -= {(cache.key, cache.version) for cache in self._pack.entries}
        for cache, part in individual:
            file = part.path.with_name("alone")
            await trio.to_thread.run_sync(copy_part, part, file)
            await self._store_file(cache, file)
            file.unlink()

    async def _store_file(self, cache: Cache, file: Path) -> Cache:
        size = os.path.getsize(file)  # noqa: ASYNC240  # stat on a local file is fast
        blob = await trio.to_thread.run_sync(self._store.put_file, file)
        stored = replace(cache, blob=blob, size_bytes=size)
        self._store.add_cache(stored)
        return stored

    # -- version 2 ------------------------------------------------------------------------------------------------

    async def create_cache_entry(self, request: dict[str, Any]) -> dict[str, Any]:
        """Return the upload URL for a new cache. Raise ToolkitHttpError on failure, including if the cache exists."""
        return {"ok": True, "signed_upload_url": await self._reserve(_parse_key(request))}

    async def finalize_cache_entry_upload(self, request: dict[str, Any]) -> dict[str, Any]:
        """Store an uploaded cache. Raise ToolkitHttpError on failure."""
        await self._commit_upload(_parse_key(request))
        return {"ok": True, "entry_id": "1"}

    async def get_cache_entry_download_url(self, request: dict[str, Any]) -> dict[str, Any]:
        """Return the download URL of the best matching cache."""
        if not isinstance(restore_keys := request.get("restore_keys") or [], list):
            raise ToolkitHttpError(400, "invalid_argument", "restore_keys must be a list")
        keys = [str(request.get("key", "")), *map(str, restore_keys)]
        match = await self._find(keys, str(request.get("version", "")))
        if match is None:
            return {"ok": False}
        return {"ok": True, "matched_key": match[0].key, "signed_download_url": match[1]}

    # -- version 1 ------------------------------------------------------------------------------------------------

    async def handle_rest_request(self, request: HttpRequest) -> Response:
        """Handle a version 1 request. Raise ToolkitHttpError on failure."""
        resource, _, number = request.path.removeprefix(REST_PREFIX).partition("/")
        match request.method, resource:
            case "GET", "cache":
                match = await self._find(request.query.get("keys", "").split(","), request.query.get("version", ""))
                if match is None:
                    return Response(204)
                return build_json_response(
                    {"cacheKey": match[0].key, "scope": match[0].scope, "archiveLocation": match[1]}
                )
            case "POST", "caches" if not number:
                return await self._reserve_numbered(_parse_key(await request.read_json()))
            case "PATCH", "caches":
                key = self._uploads[self._get_reserved_key(number)]
                start = _RANGE_START.match(request.headers.get("content-range", ""))
                await self._storage.write_at(key, int(start[1]) if start else 0, request.body)
                return Response(204)
            case "POST", "caches":
                await self._commit_upload(self._get_reserved_key(number))
                return Response(204)
            case _:
                raise ToolkitHttpError(404, "bad_route", f"no route for {request.method} {request.path}")

    async def _reserve_numbered(self, key: _Key) -> Response:
        await self._reserve(key)
        number = next(self._next_numbers)
        self._numbers.put(number, key)
        return build_json_response({"cacheId": number}, 201)

    def _get_reserved_key(self, number: str) -> _Key:
        key = self._numbers.get(int(number) if number.isdecimal() else 0)
        if key is None or key not in self._uploads:
            raise ToolkitHttpError(404, "not_found", "no such cache was reserved")
        return key

    # -- both -----------------------------------------------------------------------------------------------------

    async def _reserve(self, key: _Key) -> str:
        _check_lengths(*key)
        if self._is_secret(key[0]):
            raise ToolkitHttpError(
                400, "invalid_argument", "the cache key contains a secret; use a hash of the secret instead"
            )
        target = self._build_cache(key)
        if (
            key in self._uploads
            or await self._find_in_packs(target, tuple(self._store.list_caches()))
            or await is_cache_available(self._store, target)
        ):
            message = "cache entry with the same key, version, and scope already exists"
            raise ToolkitHttpError(409, "already_exists", message)
        self._trace.unfinished_saves.add((target.key, target.version))
        self._uploads[key], url = self._storage.create_upload()
        return url

    async def _commit_upload(self, key: _Key) -> None:
        upload = self._uploads.pop(key, "none")
        file = self._storage.get_uploaded_file(upload)
        try:
            size = os.path.getsize(file)  # noqa: ASYNC240  # stat on a local file is fast
            async with self._pack_lock:
                self._step_count += 1
                is_large = size > SMALL_BYTES_MAX or self._step_count <= EARLY_MAX
                if not (is_large and self._large_count < LARGE_MAX) and self._pack.has_capacity(size):
                    await trio.to_thread.run_sync(self._pack.add, self._build_cache(key), FilePart(file, 0, size))
                    return
                self._large_count += 1
            await self._store.publish_cache(await self._store_file(self._build_cache(key), file))
        except UserError as error:
            raise ToolkitHttpError(400, "failed_precondition", error.message) from None
        finally:
            self._storage.delete_upload(upload)

    async def _find(self, keys: Sequence[str], version: str) -> tuple[Cache, str] | None:
        """Return the best matching cache and its download URL. An exact match of the primary key always wins."""
        if len(keys) > KEYS_MAX:
            raise ToolkitHttpError(400, "invalid_argument", f"Keys are limited to a maximum of {KEYS_MAX}.")
        _check_lengths(*keys, version)
        version, caches = _shorten_version(version), tuple(self._store.list_caches())
        match = await self._find_first_match(keys, version, caches)
        if match is not None and match[0].key == keys[0]:
            return match
        for scope in self._scopes:
            target = Cache(keys[0], version, scope, Cid(""), 0)
            if part := await self._find_in_packs(target, caches):
                self._used[target] = part
                return target, self._storage.create_download_url(ServedDownload(part))
        self._trace.record_lookup(keys, version, match[0] if match else None)
        return match

    async def _find_first_match(
        self, keys: Sequence[str], version: str, caches: Iterable[Cache]
    ) -> tuple[Cache, str] | None:
        """Return the best match among this job's caches and the individually stored caches."""
        job_entries = self._pack.entries
        for cache in find_matching_caches((*reversed(job_entries), *caches), keys, version, self._scopes):
            try:
                part = job_entries.get(cache) or FilePart(await self._store.fetch(cache.blob), 0, cache.size_bytes)
            except UserError:
                continue  # no member has the blob any more
            return cache, self._storage.create_download_url(ServedDownload(part))
        return None

    async def _find_in_packs(self, target: Cache, caches: Iterable[Cache]) -> FilePart | None:
        """Return the byte range of a cache in this job's pack or in the newest packs of its scope."""
        packs = [cache for cache in caches if (cache.version, cache.scope) == (VERSION, target.scope)]
        for pack in packs[:PACKS_MAX]:
            if pack.blob not in self._earlier_packs:
                self._earlier_packs[pack.blob] = await self._read_pack(pack)
        parts = (self._earlier_packs[pack.blob].get(target) for pack in packs[:PACKS_MAX])
        return self._pack.entries.get(target) or next(filter(None, parts), None)

    async def _read_pack(self, pack: Cache) -> Mapping[Cache, FilePart]:
        try:
            file = await self._store.fetch(pack.blob)
            return await trio.to_thread.run_sync(read_pack_untrusted, file, pack.scope)
        except (UserError, BadMessage):
            return {}  # unavailable, or not a valid pack

    def _build_cache(self, key: _Key) -> Cache:
        """Build the metadata of a new cache. Its blob is filled in later."""
        return Cache(key[0], _shorten_version(key[1]), self._scopes[0], Cid(""), 0)


def _check_lengths(*texts: str) -> None:
    if any(len(text) > KEY_CHARS_MAX for text in texts):
        raise ToolkitHttpError(400, "invalid_argument", f"keys and versions are limited to {KEY_CHARS_MAX} characters")


def _shorten_version(version: str) -> str:
    """Return a version that an event can hold."""
    if len(version) <= CACHE_VERSION_CHARS_MAX:
        return version
    return hashlib.sha256(version.encode(errors="surrogatepass")).hexdigest()


def _parse_key(request: dict[str, Any]) -> _Key:
    return str(request.get("key", "")), str(request.get("version", ""))
