"""Serves git's smart HTTP protocol to a job. Source: gitprotocol-http(5).

Requests for a forge are forwarded with the relay's credential. A directory is served by the local git. Any other remote
is served from a temporary copy, which git synchronizes with the daemon's own credentials.
"""

import os
import subprocess
import zlib
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO, Final

import httpx
import trio

from coterie.actions.runner.service.http import CHUNK_BYTES, HttpRequest, Response
from coterie.features.relay.git.git_protocol import (
    FLUSH,
    TOO_MANY_UPDATES,
    UPDATES_MAX,
    PushRequest,
    RefUpdate,
    encode_error,
    encode_line,
    encode_push_request,
    encode_report,
    find_rejected_refs,
    read_push_request,
)
from coterie.features.relay.git.push_checks import Quarantine
from coterie.features.relay.git.ref_names import TAG
from coterie.features.relay.grant import RelayError
from coterie.features.relay.ref_rules import RefRules, require_writable_ref
from coterie.features.relay.side_effects import announce_tags, reject_emptying_push, reject_release_changes
from coterie.features.relay.upstream import Upstream, read_body
from coterie.source.git.git_command import GitFailed
from coterie.source.git.git_view import git_view
from coterie_protocols.errors import BadMessage, UserError

REQUEST_BYTES_MAX: Final = 2 * 1024**3
"""GitHub's limit for one push."""
FETCH, PUSH = "git-upload-pack", "git-receive-pack"
REPORT_BYTES_MAX: Final = 256 * 1024
"""How much of the answer to a push is searched for rejections."""
STOP_S_MAX: Final = 5.0
_REJECTIONS: Final = ("error: failed to push some refs", "error: atomic push failed")
_SERVER_CONFIG: Final = (
    *("uploadpack.allowAnySHA1InWant=true", "uploadpack.allowFilter=true"),
    *("receive.advertisePushOptions=false", "receive.autogc=false"),
)


@dataclass(frozen=True, slots=True)
class GitRelay:
    """The handler of one git request that carries the job's token."""

    rules: RefRules
    upstream: Upstream

    async def handle(self, request: HttpRequest, path: str) -> Response:
        """Handle a request for `path` within the repository. Raise RelayError, GitFailed or UserError on failure."""
        grant = self.rules.grant
        is_discovery = (request.method, path) == ("GET", "/info/refs")
        service = request.query.get("service") if is_discovery else request.method == "POST" and path[1:]
        grant.require("contents", "write" if service == PUSH else "read")
        if service not in (FETCH, PUSH):
            raise RelayError("the job's token supports only fetching and pushing; pass a token of your own")
        if service == PUSH and not is_discovery:
            return await self._push(request)
        if grant.host is not None:
            # Only the checked service is forwarded, in case the query repeats the parameter.
            return await self._forward(request.with_query(f"service={service}" if is_discovery else ""), path)
        git_dir = await self._open_served_repository()
        if is_discovery:
            prefix = encode_line(f"# service={service}\n".encode()) + FLUSH
            advertisement = await self._start_git(str(service), git_dir, None, prefix)
            return Response(200, {"content-type": f"application/x-{service}-advertisement"}, advertisement)
        return _build_result(FETCH, await self._start_git(FETCH, git_dir, await self._spool(request)))

    async def record_and_forward(self, request: HttpRequest, path: str, has_token: bool) -> Response:
        """Forward a request with the job's own credential. If it is a push with the job's token, record it first."""
        grant, authorization = self.rules.grant, request.headers.get("authorization", "")
        url = str(httpx.URL(grant.url).copy_with(path=request.path.removesuffix(path)))
        if not has_token or (request.method, path) != ("POST", f"/{PUSH}"):
            return await self.upstream.forward(request, url, path, authorization)
        body, push = await self._spool(request), PushRequest((), ())
        with suppress(BadMessage):  # the server decides about pushes that the relay cannot parse
            push = read_push_request(body)
        recorded = push.updates[:UPDATES_MAX]
        if any(update.new for update in recorded):
            try:
                await grant.require_no_loop()
            except RelayError as error:
                return _build_result(PUSH, encode_report(push, str(error)))
        for update in recorded:
            await grant.record_push(update)
        response = await self.upstream.forward(request, url, path, authorization, *_rewind(body, 0))
        return await self._withdraw_rejected(push, recorded, response)

    async def _forward(
        self,
        request: HttpRequest,
        path: str,
        body: AsyncIterator[bytes] | None = None,
        headers: dict[str, str] | None = None,
    ) -> Response:
        url = f"{self.rules.grant.url.removesuffix('.git')}.git"
        return await self.upstream.forward(request, url, path, self.rules.git_authorization, body, headers)

    async def _open_served_repository(self) -> Path:
        grant, resources = self.rules.grant, self.upstream.resources
        if grant.url.startswith("/"):
            return resources.enter_context(git_view(grant.git_dir))
        return (await resources.enter_async_context(self.rules.open_copy())).git_dir

    async def _push(self, request: HttpRequest) -> Response:
        body = await self._spool(request)
        try:
            push = read_push_request(body)
        except BadMessage as error:  # git would show only the status of an HTTP error
            return _build_result(PUSH, encode_error(str(error)))
        if not push.updates:  # git probes the server before it sends a large push
            return _build_result(PUSH, b"")
        if self.rules.grant.host is None or all(item.new or not item.ref.startswith(TAG) for item in push.updates):
            return await self._check_and_push(request, push, body)
        async with self.rules.grant.lock_tags():  # the tag is gone only once the answer has ended
            response = await self._check_and_push(request, push, body)
            return replace(response, body=await read_body(response))

    async def _check_and_push(self, request: HttpRequest, push: PushRequest, body: IO[bytes]) -> Response:
        grant, pack_start = self.rules.grant, body.tell()
        try:
            if len(push.updates) > UPDATES_MAX:
                raise RelayError(TOO_MANY_UPDATES)
            if push.has_capability("push-options"):  # on Gitea, they can change the repository's settings
                raise RelayError("the job's token cannot send push options")
            for update in push.updates:  # the checks below put the names into URLs
                require_writable_ref(update.ref)
            await reject_release_changes(self.rules, push.updates)
            async with self.rules.open_copy() as copy:
                if any(update.new for update in push.updates):
                    await copy.import_pack(body)
                await reject_emptying_push(self.rules, push.updates, copy)
                recorded = await self.rules.authorize(push.updates, copy)
                await announce_tags(self.rules, recorded)
                if grant.host is None and not grant.url.startswith("/"):
                    await self._push_copy(push, recorded, copy)
                    return _build_result(PUSH, encode_report(push))
        except (RelayError, GitFailed, UserError) as error:
            return _build_result(PUSH, encode_report(push, str(error)))
        commands = encode_push_request(push)  # they replace the job's own bytes in front of the pack
        start = body.seek(pack_start - len(commands))
        body.write(commands)
        if grant.host is None:
            body.seek(start)
            response = _build_result(PUSH, await self._start_git(PUSH, grant.git_dir, body))
        else:
            content, headers = _rewind(body, start)
            response = await self._forward(request.with_query(""), f"/{PUSH}", content, headers)
        return await self._withdraw_rejected(push, recorded, response)

    async def _withdraw_rejected(
        self, push: PushRequest, recorded: Sequence[RefUpdate], response: Response
    ) -> Response:
        """Return the response for the job. A server error leaves the outcome open, and the records to the pollers."""
        if httpx.codes.is_client_error(response.status) or httpx.codes.is_redirect(response.status):
            await self.rules.withdraw(recorded)
        if response.status != httpx.codes.OK or not isinstance(response.body, AsyncIterator):
            return response
        answer = self._watch_report(push, recorded, response.body)
        self.upstream.resources.push_async_callback(answer.aclose)
        return replace(response, body=answer)

    async def _watch_report(
        self, push: PushRequest, recorded: Sequence[RefUpdate], answer: AsyncIterator[bytes]
    ) -> AsyncGenerator[bytes]:
        """Pass on the server's answer. Rejected updates are withdrawn before its end, at which git may disconnect."""
        received, refs = b"", None
        async for chunk in answer:
            if refs is None and len(received) < REPORT_BYTES_MAX:
                received += chunk
                refs = find_rejected_refs(push, received) if received.endswith(FLUSH) else None
                await self.rules.withdraw([update for update in recorded if refs and update.ref in refs])
            yield chunk

    async def _push_copy(self, push: PushRequest, recorded: Sequence[RefUpdate], copy: Quarantine) -> None:
        leases = (f"--force-with-lease={update.ref}:{update.old}" for update in push.updates)
        refspecs = (f"{update.new}:{update.ref}" for update in push.updates)
        try:
            await copy.run_git("push", "--quiet", "--atomic", *leases, "--", self.rules.grant.url, *refspecs)
        except GitFailed as error:
            if str(error).startswith(_REJECTIONS):  # after a lost connection, the server may still make the updates
                await self.rules.withdraw(recorded)
            raise

    async def _spool(self, request: HttpRequest) -> IO[bytes]:
        """Return an unbuffered temporary file with the decompressed body."""
        file = self.upstream.resources.enter_context(TemporaryFile(buffering=0, dir=self.rules.staging_dir))  # noqa: SIM115
        is_compressed = request.headers.get("content-encoding") == "gzip"
        decompressor = zlib.decompressobj(zlib.MAX_WBITS | 16)
        async for chunk in request.body:
            try:
                data = decompressor.decompress(chunk, 64 * CHUNK_BYTES) if is_compressed else chunk
            except zlib.error:
                raise RelayError("the request body is not valid gzip", 400) from None
            if decompressor.unconsumed_tail or file.tell() + len(data) > REQUEST_BYTES_MAX:
                raise RelayError(f"the request exceeds {REQUEST_BYTES_MAX} bytes or is compressed too highly", 413)
            await trio.to_thread.run_sync(file.write, data)
        file.seek(0)
        return file

    async def _start_git(
        self, service: str, git_dir: Path, body: IO[bytes] | None, prefix: bytes = b""
    ) -> AsyncIterator[bytes]:
        """Start a git service and return its output. Without a `body`, it advertises the refs.

        A push into a directory runs that repository's hooks, as any other push does.
        """
        config = (word for setting in (*_SERVER_CONFIG, f"safe.directory={git_dir}") for word in ("-c", setting))
        options = ("--stateless-rpc", *(("--advertise-refs",) if body is None else ()))
        process = await trio.lowlevel.open_process(
            ["git", *config, service.removeprefix("git-"), *options, str(git_dir)],
            stdin=body or subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            env={name: os.environ[name] for name in ("PATH", "HOME") if name in os.environ},
        )
        self.upstream.resources.push_async_callback(_stop_process, process)
        assert process.stdout is not None
        output = _read_stream(prefix, process.stdout)
        self.upstream.resources.push_async_callback(output.aclose)
        return output


def _build_result(service: str, body: bytes | AsyncIterator[bytes]) -> Response:
    return Response(200, {"content-type": f"application/x-{service}-result"}, body)


async def _stop_process(process: trio.Process) -> None:
    assert process.stdout is not None
    with trio.CancelScope(shield=True):
        await process.stdout.aclose()
        with trio.move_on_after(STOP_S_MAX):
            process.terminate()  # git removes its lock files on SIGTERM
            await process.wait()
        process.kill()
        await process.wait()


async def _read_stream(prefix: bytes, stream: trio.abc.ReceiveStream) -> AsyncGenerator[bytes]:
    yield prefix
    async for chunk in stream:
        yield bytes(chunk)


def _rewind(body: IO[bytes], start: int) -> tuple[AsyncIterator[bytes], dict[str, str]]:
    """Return the content of a spooled body from `start` on, and headers that also keep the answer readable."""
    size = body.seek(0, os.SEEK_END) - start
    body.seek(start)
    return _read_file(body), {"content-length": str(size), "content-encoding": "", "accept-encoding": "identity"}


async def _read_file(file: IO[bytes]) -> AsyncIterator[bytes]:
    while chunk := await trio.to_thread.run_sync(file.read, CHUNK_BYTES):
        yield chunk
