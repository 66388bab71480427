"""The HTTP server behind run links. It shows one run per link, has no scripts and accepts no commands."""

import re
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass
from html import escape
from typing import Final

import structlog
import trio

from coterie.cluster.interface import Daemon
from coterie.cluster.runs.links import RunLinks
from coterie.cluster.views import RunView
from coterie.monitoring.notifications.notification import ChangeSummary, format_error
from coterie.monitoring.notifications.summarizer import ChangeSummarizer, sanitize_line, strip_control_characters
from coterie.runner.service.http import HttpRequest, Response, serve_untrusted
from coterie_protocols.clock.ops import RunId
from coterie_protocols.errors import NotFound, UserError

REFRESH_S: Final = 10
LOG_BYTES_MAX: Final = 4 * 1024 * 1024
"""The size of the end of a log that is shown."""
LOG_WAIT_S: Final = 15.0
_PATH: Final = re.compile(r"/runs/(?P<run>[a-z0-9]{1,128})/(?P<token>[A-Za-z0-9]{1,128})(?:/(?P<job>[0-9]{1,5}))?\Z")
"""The end of a request's path. A reverse proxy may forward the request with any prefix."""
_HEADERS: Final = {
    "cache-control": "no-store",
    "connection": "close",
    "content-security-policy": "default-src 'none'; style-src 'unsafe-inline'; frame-ancestors 'none'",
    "referrer-policy": "no-referrer",
    "x-content-type-options": "nosniff",
    "x-robots-tag": "noindex",
}
_STYLE: Final = (
    ":root{color-scheme:light dark}body{font:16px/1.5 system-ui,sans-serif;max-width:60rem;margin:2rem auto;"
    "padding:0 1rem}td,th{text-align:left;padding:.2rem 1rem .2rem 0}pre{overflow:auto;padding:1rem;background:#8882}"
)

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class RunLinkServer:
    """Serves the runs of `daemon` on `address` (HOST:PORT) to clients that have a link."""

    address: str
    links: RunLinks
    daemon: Daemon
    summarizer: ChangeSummarizer

    async def run(self) -> None:
        """Serve until cancelled. If the address cannot be bound, log a warning and return."""
        host, _, port = self.address.rpartition(":")
        try:
            listeners = await trio.open_tcp_listeners(int(port), host=host.strip("[]"))
        except OSError as error:
            log.warning("cannot serve run links", address=self.address, reason=error.strerror)
            return
        await serve_untrusted(listeners, self.handle_request)

    async def handle_request(self, request: HttpRequest) -> Response:
        """Return a run's page, or the log of its Nth job. An invalid link does not reveal whether the run exists."""
        match = _PATH.search(request.path)
        if request.method not in ("GET", "HEAD") or not match or not self.links.verify(match["run"], match["token"]):
            return _build_text_response(404, "This link is invalid or has been revoked.")
        try:
            run = self.daemon.run(match["run"])
            if match["job"] is not None:
                return await self._serve_log(run, int(match["job"]))
            page = "\n".join(_format_page(run, await self.summarizer.summarize_run(RunId(run.run)), match["token"]))
        except NotFound:
            return _build_text_response(404, "This run or log does not exist yet, or has expired.")
        except UserError:
            return _build_text_response(503, "This log has expired, or the machine that has it is offline.")
        return Response(200, {**_HEADERS, "content-type": "text/html; charset=utf-8"}, page.encode())

    async def _serve_log(self, run: RunView, index: int) -> Response:
        if index >= len(run.jobs):
            raise NotFound("no such job")
        with trio.move_on_after(LOG_WAIT_S):
            async with self.daemon.open_log(run.run, run.jobs[index].id, None, -LOG_BYTES_MAX, follow=False) as chunks:
                return _build_text_response(200, await _read_plain_text(chunks))
        raise UserError("the log did not arrive in time")


async def _read_plain_text(chunks: AsyncIterator[bytes]) -> str:
    data = b"".join([chunk async for chunk in chunks])
    notice = f"(only the last {LOG_BYTES_MAX >> 20} MiB are shown)\n" if len(data) >= LOG_BYTES_MAX else ""
    lines = data.decode(errors="replace").split("\n")
    return notice + await trio.to_thread.run_sync(lambda: "\n".join(map(strip_control_characters, lines)))


def _build_text_response(status: int, text: str) -> Response:
    return Response(status, {**_HEADERS, "content-type": "text/plain; charset=utf-8"}, text.encode())


def _format_page(run: RunView, summary: ChangeSummary, token: str) -> Iterator[str]:
    label = " (provisional)" if run.finality == "provisional" else ""
    title = escape(f"{summary.title}: {run.conclusion}{label}")
    yield '<!doctype html><html lang="en"><meta name="viewport" content="width=device-width">'
    if run.ended_at is None:
        yield f'<meta http-equiv="refresh" content="{REFRESH_S}">'
    yield f"<title>{title}</title><style>{_STYLE}</style><h1>{title}</h1>"
    kind = "debug run" if run.is_debug else "trial run with uncommitted changes" if run.is_trial else ""
    details = (summary.context, summary.branch, kind)
    yield f"<p>{escape(', '.join(filter(None, details)))}</p>"
    yield "<table><tr><th>Job<th>Result<th>Reason"
    for index, job in enumerate(run.jobs):
        name = escape(sanitize_line(job.id))
        name = f'<a href="{token}/{index}">{name}</a>' if job.peer else name
        yield f"<tr><td>{name}<td>{job.status}<td>{escape(sanitize_line(job.reason))}"
    yield "</table>"
    for failed in summary.jobs:
        yield f"<h2>{escape(' / '.join(filter(None, (failed.job, failed.step))))}</h2>"
        yield "<pre>" + escape("\n".join((*failed.lines, format_error(failed)))) + "</pre>"
