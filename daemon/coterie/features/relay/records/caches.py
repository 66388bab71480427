"""The routes that list and delete caches."""

from collections.abc import Sequence
from dataclasses import dataclass
from http import HTTPStatus
from operator import itemgetter

from coterie.actions.runner.service.http import Response, build_json_response
from coterie.features.relay.grant import RelayError
from coterie.features.relay.records.call import Document, RecordCall
from coterie.features.relay.records.job_exchange import JobExchange
from coterie.system.wall_clock import format_forge_time
from coterie_protocols.clock.ops import Cache
from coterie_protocols.scheduling.claims.task_facts import get_top_level_job
from coterie_protocols.scheduling.runs.run_numbers import to_numeric_id
from coterie_protocols.workflow.authority.cache_scopes import format_cache_scope
from coterie_protocols.workflow.authority.job_access import read_cache_access


@dataclass(frozen=True, slots=True)
class CacheRecords:
    exchange: JobExchange

    async def list_caches(self, call: RecordCall) -> Response:
        caches = await self._select(call)
        matches = [cache for cache in caches if cache.key.startswith(call.query.get("key", ""))]
        if not call.query.keys() & {"sort", "direction"}:
            # `gh cache delete --all` asks for no order, and stops at the first cache that it may not delete.
            matches.sort(key=lambda cache: cache.scope != call.job.authority.cache_scopes[0])
        items = [caches[cache] for cache in matches]
        if call.query.get("sort") == "size_in_bytes":
            items.sort(key=itemgetter("size_in_bytes"), reverse=True)
        if call.query.get("direction") == "asc":
            items.reverse()
        return call.paginate("actions_caches", items)

    async def delete_by_key(self, call: RecordCall) -> Response:
        caches = await self._select(call)
        deleted = await self._delete(call, [cache for cache in caches if cache.key == call.query.get("key")])
        items = [caches[cache] for cache in deleted]
        return build_json_response({"total_count": len(items), "actions_caches": items})

    async def delete_by_id(self, call: RecordCall, number: str) -> Response:
        caches = await self._select(call)
        await self._delete(call, [cache for cache, item in caches.items() if item["id"] == int(number)])
        return Response(HTTPStatus.NO_CONTENT)

    async def _delete(self, call: RecordCall, matches: Sequence[Cache]) -> list[Cache]:
        """Delete and return those matches that the job could have saved."""
        if not matches:
            raise RelayError("Not Found", HTTPStatus.NOT_FOUND)
        job = call.job
        writable = [cache for cache in matches if cache.scope == job.authority.cache_scopes[0]]
        if not writable:
            raise RelayError("a job can delete only the caches of its own ref; the others expire by themselves")
        access = read_cache_access(job.submission, get_top_level_job(job.task.job), job.authority.cache_access)
        if "save" not in job.authority.limit_cache_access(access):
            raise RelayError("the job's event or `cache-mode` does not allow saving caches, so it cannot delete any")
        for cache in writable:
            await self.exchange.synchronize(job, call.grant.job_token, cache)
        return writable

    async def _select(self, call: RecordCall) -> dict[Cache, Document]:
        """Describe the repository's caches that have the requested `ref`, newest first."""
        await self.exchange.synchronize(call.job, call.grant.job_token)
        prefix = format_cache_scope(call.job.git, "")
        selected: dict[Cache, Document] = {}
        for header, cache, _ in self.exchange.node.coterie.list_cache_saves():
            if not cache.scope.startswith(prefix) or cache.scope.endswith(":trial"):
                continue
            ref = cache.scope.removeprefix(prefix).partition(":")[0]
            if call.query.get("ref", "") in ("", ref, ref.removeprefix("refs/heads/")):
                selected[cache] = {
                    "id": to_numeric_id("\0".join((cache.scope, cache.key, cache.version, cache.blob))),
                    "ref": ref,
                    "key": cache.key,
                    "version": cache.version,
                    "size_in_bytes": cache.size_bytes,
                    "created_at": format_forge_time(header.time_ms),
                    "last_accessed_at": format_forge_time(header.time_ms),
                }
        return selected
