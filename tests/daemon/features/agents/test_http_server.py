"""Tests for `coterie mcp --http`, which serves only clients that present the token."""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import anyio
import httpx
import httpx2
import pytest
from mcp import Client
from mcp.client.streamable_http import streamable_http_client

from support.cli_runner import run_command
from support.fake_daemon import RUN, FakeDaemon, serve_fake_daemon

pytestmark = pytest.mark.slow

TOKEN = "0123456789abcdef0123456789abcdef"
RESPONSE_S_MAX = 30.0
PING = {"jsonrpc": "2.0", "id": 1, "method": "ping"}
CONTENT_HEADERS = {"Content-Type": "application/json", "Accept": "application/json, text/event-stream"}


@dataclass(frozen=True, slots=True)
class RunningServer:
    url: str
    banner: str


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningServer]:
    with run_server(tmp_path_factory.mktemp("http"), "--http", "0") as running:
        yield running


@contextmanager
def run_server(directory: Path, *arguments: str) -> Iterator[RunningServer]:
    """Run the command against a fake daemon."""
    (directory / "token").write_text(f"{TOKEN}\n")
    with serve_fake_daemon(FakeDaemon(), directory) as path:
        command = [sys.executable, "-m", "coterie.cli", "--socket", str(path), "mcp", *arguments]
        command += ["--token-file", str(directory / "token")]
        with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
            assert process.stderr is not None
            first, second = process.stderr.readline(), process.stderr.readline()
            try:
                yield RunningServer(first.split()[-1], first + second)
            finally:
                process.terminate()


def post(server: RunningServer, **headers: str) -> httpx.Response:
    """Send a ping, as any local program could."""
    with httpx.Client(trust_env=False, timeout=RESPONSE_S_MAX) as client:
        return client.post(server.url, json=PING, headers={**CONTENT_HEADERS, **headers})


async def fetch_run_text(server: RunningServer, protocol: str) -> str:
    """Call the `get_run` tool as an agent would, and return the text."""
    headers = {"Authorization": f"Bearer {TOKEN}"}
    async with httpx2.AsyncClient(headers=headers, trust_env=False, timeout=RESPONSE_S_MAX) as http:
        async with Client(streamable_http_client(server.url, http_client=http), mode=protocol) as client:
            response = await client.call_tool("get_run", {"run": RUN})
    return str(response.content[0].text)


@pytest.mark.parametrize("protocol", ["legacy", "2026-07-28"])
def test_serves_a_client_with_the_token(server: RunningServer, protocol: str):
    """Uses asyncio because the MCP client leaks async generators, which makes trio emit warnings."""
    response = anyio.run(fetch_run_text, server, protocol, backend="asyncio")
    assert response.startswith("run abcdefghijkl: success")


@pytest.mark.parametrize("authorization", ["", "Bearer", f"Bearer {TOKEN}0", f"Basic {TOKEN}", TOKEN])
def test_rejects_a_request_without_a_valid_token(server: RunningServer, authorization: str):
    response = post(server, **({"Authorization": authorization} if authorization else {}))
    assert response.status_code == 401
    assert "Authorization: Bearer TOKEN" in response.text


def test_rejects_a_foreign_host_or_origin_even_with_the_token(server: RunningServer):
    credentials = {"Authorization": f"Bearer {TOKEN}"}
    assert post(server, **credentials, Host="evil.example").status_code == 421
    assert post(server, **credentials, Origin="http://evil.example").status_code == 403


def test_does_not_print_a_token_read_from_a_file(server: RunningServer):
    assert "/token)" in server.banner
    assert TOKEN not in server.banner


def test_reports_a_port_in_use_and_a_weak_token(
    server: RunningServer, tmp_path: Path, capsys: pytest.CaptureFixture[str]
):
    port = server.url.split(":")[2].partition("/")[0]
    port_in_use = run_command(capsys, "mcp", "--http", port)
    assert (port_in_use.code, f"cannot listen on port {port}" in port_in_use.err) == (2, True)
    (tmp_path / "weak").write_text("1234\n")
    weak = run_command(capsys, "mcp", "--http", "0", "--token-file", str(tmp_path / "weak"))
    assert (weak.code, "openssl rand -hex 32" in weak.err) == (2, True)
    assert run_command(capsys, "mcp", "--token-file", str(tmp_path / "weak")).code == 2


def test_start_serves_the_p2p_tools(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    async def list_tools(url: str) -> set[str]:
        headers = {"Authorization": f"Bearer {TOKEN}"}
        async with httpx2.AsyncClient(headers=headers, trust_env=False, timeout=RESPONSE_S_MAX) as http:
            async with Client(streamable_http_client(url, http_client=http)) as client:
                return {tool.name for tool in (await client.list_tools()).tools}

    monkeypatch.setenv("P2P_DATA_DIR", str(tmp_path / "state"))
    with run_server(tmp_path, "start", "--port", "0") as server:
        assert {"get_run", "p2p_submit_task"} <= anyio.run(list_tools, server.url, backend="asyncio")
