"""A job cannot use up the daemon's resources through the servers that it is given."""

import os
import socket
from contextlib import AsyncExitStack, ExitStack
from urllib.parse import urlsplit

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from coterie.actions.runner.service import ToolkitService, gateway, http
from coterie.actions.runner.service.identity_endpoint import serve_identity
from support.relay_harness import open_relayed_job


def count_descriptors() -> int:
    return len(os.listdir("/proc/self/fd"))


async def test_connections_beyond_the_limit_use_no_descriptors_of_the_daemon(tmp_path, monkeypatch):
    monkeypatch.setattr(gateway, "CONNECTIONS_MAX", 1)
    monkeypatch.setattr(http, "JOB_CONNECTIONS_MAX", 3, raising=False)
    async with open_relayed_job(tmp_path, str(tmp_path / "repository"), {}) as job:
        await wait_all_tasks_blocked()
        before = count_descriptors()
        with ExitStack() as clients:
            for _ in range(20):
                client = clients.enter_context(socket.create_connection(("127.0.0.1", job.gateway.port)))
                client.send(b"G")
            await wait_all_tasks_blocked()
            assert count_descriptors() - before <= 20 + 3
        with trio.fail_after(60):
            assert (await job.call_api("GET", "/")).status_code == 404


@pytest.mark.parametrize("server", ["gateway", "toolkit", "identity"])
async def test_a_pool_of_idle_connections_blocks_no_request(tmp_path, server):
    """Each client keeps its connection open until all have an answer, as in a pool."""

    async def ignore(*_):
        pass

    async with AsyncExitStack() as stack:
        job = await stack.enter_async_context(open_relayed_job(tmp_path, str(tmp_path / "repository"), {}))
        port, count = job.gateway.port, 2 * gateway.CONNECTIONS_MAX
        if server == "toolkit":
            service = ToolkitService(None, tmp_path / "service", "run", "job", ("scope",), 1024, ignore, bool)
            await stack.enter_async_context(service.open())
            port = urlsplit((await service.get_variables())["ACTIONS_RESULTS_URL"]).port
        elif server == "identity":
            await stack.enter_async_context(serve_identity(job.gateway, ignore, ignore, print))
            port = urlsplit(job.gateway.config.base_env["ACTIONS_ID_TOKEN_REQUEST_URL"]).port
        answers = []
        with trio.fail_after(60):
            for _ in range(count if server == "gateway" else http.JOB_CONNECTIONS_MAX + 2):
                client = await stack.enter_async_context(await trio.open_tcp_stream("127.0.0.1", port))
                await client.send_all(b"GET / HTTP/1.1\r\nHost: job\r\n\r\n")
                answers.append(await client.receive_some())
        assert all(answer.startswith(b"HTTP/1.1 4") for answer in answers)
        assert b"connection: close" not in answers[0].lower()
