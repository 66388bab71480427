"""Routes a job's requests for the coterie's records, and checks the `actions` permission."""

import re
from collections.abc import Awaitable, Callable
from http import HTTPStatus
from typing import Final

from coterie.actions.runner.service.http import Response
from coterie.features.host import FeatureHost
from coterie.features.relay.grant import RelayError, build_permission_error
from coterie.features.relay.records.caches import CacheRecords
from coterie.features.relay.records.call import RecordCall
from coterie.features.relay.records.dispatches import JobDispatcher, wait_for_predecessor
from coterie.features.relay.records.history import History
from coterie.features.relay.records.job_exchange import JobExchange
from coterie.features.relay.records.runs import RunRecords
from coterie.forge.client.responses import ApiError
from coterie.forge.repositories.commit_workflows import TRANSIENT_ERRORS
from coterie_protocols.errors import UserError

_ID: Final = "([0-9]{1,18})"


class RecordRoutes:
    def __init__(self, host: FeatureHost, exchange: JobExchange) -> None:
        self._node = host.node
        history = History(host)
        runs = RunRecords(history)
        caches = CacheRecords(exchange)
        self._handlers: dict[str, Callable[..., Awaitable[Response | None]]] = {
            "GET /actions/workflows": runs.list_workflows,
            "GET /actions/workflows/(.+)/runs": runs.list_workflow_runs,
            "GET /actions/workflows/(.+)": runs.get_workflow,
            "POST /actions/workflows/(.+)/dispatches": JobDispatcher(history, exchange).dispatch,
            "GET /actions/runs": runs.list_runs,
            f"GET /actions/runs/{_ID}": runs.get_run,
            f"GET /actions/runs/{_ID}/jobs": runs.refuse_jobs,
            f"GET /actions/runs/{_ID}/artifacts": runs.list_run_artifacts,
            "GET /actions/artifacts": runs.list_artifacts,
            f"GET /actions/artifacts/{_ID}/zip": runs.download_artifact,
            "GET /actions/caches": caches.list_caches,
            "DELETE /actions/caches": caches.delete_by_key,
            f"DELETE /actions/caches/{_ID}": caches.delete_by_id,
        }

    async def answer(self, call: RecordCall) -> Response | None:
        """Return None if the request is for the forge. Raise RelayError or BadMessage on failure."""
        for pattern, handler in self._handlers.items():
            if match := re.fullmatch(pattern, f"{call.request.method} {call.path}"):
                self._authorize(call)
                await wait_for_predecessor(self._node, call.job.run)
                try:
                    return await handler(call, *match.groups())
                except UserError as error:
                    raise RelayError(error.describe(), _choose_status(error)) from None
        return None

    def _authorize(self, call: RecordCall) -> None:
        if call.request.method != "GET":
            call.grant.require("actions", "write")
            if self._node.runs.is_tainted(call.job.run):
                raise RelayError("the run has reused the results of another ref; set COTERIE_REUSE: false in its env")
        elif not call.grant.reads_actions:
            raise build_permission_error("actions", "read")


def _choose_status(error: UserError) -> HTTPStatus:
    if isinstance(error, (ApiError, *TRANSIENT_ERRORS)):
        return HTTPStatus.SERVICE_UNAVAILABLE
    return HTTPStatus.UNPROCESSABLE_ENTITY
