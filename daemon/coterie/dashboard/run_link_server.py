"""The HTTP server behind run links. It shows one run per link, has no scripts and accepts no commands.

Every reader of a public repository has a link, so the server limits its work. Clients may share the address of a
reverse proxy, so rates are counted per run and in total. `serve_untrusted` limits the connections.
"""

import re
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field, replace
from functools import partial
from html import escape
from io import BytesIO
from typing import Final

import structlog
import trio

from coterie.cluster.interface import Daemon
from coterie.cluster.runs.links import RunLinks
from coterie.cluster.views import RunView
from coterie.formats.lines import strip_control_characters
from coterie.monitoring.notifications.notification import ChangeSummary, format_error
from coterie.monitoring.notifications.summarizer import ChangeSummarizer, sanitize_line
from coterie.network.transport.admission import RateLimiter
from coterie.runner.service.http import CHUNK_BYTES, HttpRequest, Response, serve_untrusted
from coterie_protocols.clock.ops import RunId
from coterie_protocols.errors import NotFound, UserError

REFRESH_S: Final = 10
LOG_BYTES_MAX: Final = 4 * 1024 * 1024
"""The size of the end of a log that is shown."""
LOG_WAIT_S: Final = 15.0
RUN_REQUESTS_PER_S: Final = 2.0
TOTAL_REQUESTS_PER_S: Final = 20.0
BURST_S: Final = 15.0
"""The number of seconds' worth of requests that may arrive at once."""
RENDERS_MAX: Final = 2
"""The number of responses that are built at the same time."""
UNSENT_BYTES_MAX: Final = 16 * 1024 * 1024
"""The memory for large responses that clients have not read yet."""
LARGE_BYTES: Final = CHUNK_BYTES
"""A response above this size needs part of UNSENT_BYTES_MAX, and counts as one request per multiple of it."""
_TOTAL: Final = ""
_WITHHELD: Final = "This result was reused from a run whose links have been revoked."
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


def _create_limiter(per_s: float) -> RateLimiter:
    return RateLimiter(per_s, per_s * BURST_S)


@dataclass(slots=True)
class RunLinkServer:
    """Serves the runs of `daemon` on `address` (HOST:PORT) to clients that have a link."""

    address: str
    links: RunLinks
    daemon: Daemon
    summarizer: ChangeSummarizer
    _run_rate: RateLimiter = field(default_factory=partial(_create_limiter, RUN_REQUESTS_PER_S))
    _total_rate: RateLimiter = field(default_factory=partial(_create_limiter, TOTAL_REQUESTS_PER_S))
    _renders: trio.Semaphore = field(default_factory=partial(trio.Semaphore, RENDERS_MAX))
    _unsent_bytes: int = 0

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
        if request.method not in ("GET", "HEAD") or not match or not self._is_valid(match["run"], match["token"]):
            return _build_text_response(404, "This link is invalid or has been revoked.")
        run, now = match["run"], trio.current_time()
        if not self._run_rate.allow(run, now) or not self._total_rate.allow(_TOTAL, now):
            return _build_busy_response(429)
        async with self._renders:
            return self._reserve(run, await self._render(run, match["token"], match["job"]))

    def _is_valid(self, run: str, token: str) -> bool:
        """A link must name the whole ID, because a revocation does not cover a prefix or the numeric ID."""
        runs = self.links.peer.replica.runs
        return self.links.verify(run, token) and (runs.get(RunId(run)) is not None or not runs.find(run))

    def _reserve(self, run: str, response: Response) -> Response:
        """Account for a large response until it has been sent, or replace it if the memory is in use."""
        assert isinstance(response.body, bytes)
        if (size := len(response.body)) <= LARGE_BYTES:
            return response
        self._run_rate.deduct(run, size // LARGE_BYTES, trio.current_time())
        self._total_rate.deduct(_TOTAL, size // LARGE_BYTES, trio.current_time())
        if self._unsent_bytes + size > UNSENT_BYTES_MAX:
            return _build_busy_response(503)
        self._unsent_bytes += size

        def release() -> None:
            self._unsent_bytes -= size

        return replace(response, on_close=release)

    async def _render(self, run_id: str, token: str, job: str | None) -> Response:
        try:
            run = self.daemon.run(run_id)
            withheld = self.links.list_withheld_jobs(run)
            if job is not None:
                return await self._serve_log(run, int(job), withheld)
            page = "\n".join(_format_page(run, await self.summarizer.summarize_run(RunId(run.run)), token, withheld))
        except NotFound:
            return _build_text_response(404, "This run or log does not exist yet, or has expired.")
        except UserError:
            return _build_text_response(503, "This log has expired, or the machine that has it is offline.")
        return Response(200, {**_HEADERS, "content-type": "text/html; charset=utf-8"}, page.encode())

    async def _serve_log(self, run: RunView, index: int, withheld: Collection[str]) -> Response:
        if index >= len(run.jobs):
            raise NotFound("no such job")
        if run.jobs[index].id in withheld:
            return _build_text_response(404, _WITHHELD)
        data = BytesIO()
        with trio.move_on_after(LOG_WAIT_S) as wait:
            async with self.daemon.open_log(run.run, run.jobs[index].id, None, -LOG_BYTES_MAX, follow=False) as chunks:
                async for chunk in chunks:
                    data.write(chunk[: LOG_BYTES_MAX - data.tell()])  # a running job may add more meanwhile
        if wait.cancelled_caught:
            raise UserError("the log did not arrive in time")
        return replace(_build_text_response(200, ""), body=await trio.to_thread.run_sync(_convert_to_plain_text, data))


def _convert_to_plain_text(data: BytesIO) -> bytes:
    """Remove the control characters of a log, in blocks of lines so that little memory is needed."""
    is_cut = data.tell() >= LOG_BYTES_MAX
    blocks = [f"(only the last {LOG_BYTES_MAX >> 20} MiB are shown)\n".encode()] if is_cut else []
    data.seek(0)
    while block := data.read(CHUNK_BYTES) + data.readline():
        blocks.append("\n".join(map(strip_control_characters, block.decode(errors="replace").split("\n"))).encode())
    return b"".join(blocks)


def _build_busy_response(status: int) -> Response:
    response = _build_text_response(status, "The server is busy. Try again in a few seconds.")
    return replace(response, headers={**response.headers, "retry-after": str(REFRESH_S)})


def _build_text_response(status: int, text: str) -> Response:
    return Response(status, {**_HEADERS, "content-type": "text/plain; charset=utf-8"}, text.encode())


def _format_page(run: RunView, summary: ChangeSummary, token: str, withheld: Collection[str]) -> Iterator[str]:
    label = " (provisional)" if run.finality == "provisional" else ""
    title = escape(f"{summary.title}: {run.conclusion}{label}")
    yield '<!doctype html><html lang="en"><meta name="viewport" content="width=device-width">'
    if run.ended_at is None:
        yield f'<meta http-equiv="refresh" content="{REFRESH_S}">'
    yield f"<title>{title}</title><style>{_STYLE}</style><h1>{title}</h1>"
    kind = "debug run" if run.is_debug else "trial run with uncommitted changes" if run.is_trial else ""
    kind = "shadow run" if run.is_shadow else kind
    details = (summary.context, summary.branch, kind)
    yield f"<p>{escape(', '.join(filter(None, details)))}</p>"
    for text, url in (("Commit", summary.commit_url), ("Pull request", summary.pull_request_url)):
        if url:
            yield f'<a href="{escape(url)}">{text}</a>'
    yield "<table><tr><th>Job<th>Result<th>Reason"
    for index, job in enumerate(run.jobs):
        name = escape(sanitize_line(job.name or job.id))
        name = f'<a href="{token}/{index}">{name}</a>' if job.peer and job.id not in withheld else name
        reason = _WITHHELD if job.id in withheld else sanitize_line(job.reason)
        yield f"<tr><td>{name}<td>{job.status}<td>{escape(reason)}"
    yield "</table>"
    withheld_names = set(map(sanitize_line, withheld))
    for failed in (job for job in summary.jobs if job.job not in withheld_names):
        yield f"<h2>{escape(' / '.join(filter(None, (failed.title, failed.step))))}</h2>"
        yield "<pre>" + escape("\n".join((*failed.lines, format_error(failed)))) + "</pre>"
