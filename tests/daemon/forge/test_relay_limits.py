"""A job cannot use up the daemon's resources through the servers that it is given."""

import os
import socket
from contextlib import ExitStack

import trio
from trio.testing import wait_all_tasks_blocked

from coterie.runner.service import gateway, http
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
