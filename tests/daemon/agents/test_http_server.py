"""`coterie mcp --http`: agents with the token are served, and nobody else who reaches the port."""

import subprocess
import sys
from collections.abc import Iterator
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

TOKEN = "0123456789abcdef0123456789abcdef"
ANSWER_S_MAX = 30.0
PING = {"jsonrpc": "2.0", "id": 1, "method": "ping"}
TAKEN = {"Content-Type": "application/json", "Accept": "application/json, text/event-stream"}


@dataclass(frozen=True, slots=True)
class Served:
    url: str
    said: str


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Served]:
    """The command, which speaks to a daemon that is made of lists."""
    folder = tmp_path_factory.mktemp("http")
    (folder / "token").write_text(f"{TOKEN}\n")
    with serve_fake_daemon(FakeDaemon(), folder) as path:
        command = [sys.executable, "-m", "coterie.cli", "--socket", str(path), "mcp", "--http", "0"]
        command += ["--token-file", str(folder / "token")]
        with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
            assert process.stderr is not None
            first, second = process.stderr.readline(), process.stderr.readline()
            yield Served(first.split()[-1], first + second)
            process.terminate()


def post(server: Served, **headers: str) -> httpx.Response:
    """A request as any program of the machine could make it."""
    with httpx.Client(trust_env=False, timeout=ANSWER_S_MAX) as client:
        return client.post(server.url, json=PING, headers={**TAKEN, **headers})


async def shown(server: Served, protocol: str) -> str:
    """Asks for a run as an agent does, and returns the text."""
    headers = {"Authorization": f"Bearer {TOKEN}"}
    async with httpx2.AsyncClient(headers=headers, trust_env=False, timeout=ANSWER_S_MAX) as http:
        async with Client(streamable_http_client(server.url, http_client=http), mode=protocol) as client:
            answer = await client.call_tool("get_run", {"run": RUN})
    return str(answer.content[0].text)


@pytest.mark.parametrize("protocol", ["legacy", "2026-07-28"])
def test_an_agent_with_the_token_is_served(server: Served, protocol: str):
    """It runs by asyncio: under trio the client of the library leaves generators behind, and trio warns of them."""
    answer = anyio.run(shown, server, protocol, backend="asyncio")
    assert answer.startswith("run abcdefghijkl: success")


@pytest.mark.parametrize("given", ["", "Bearer", f"Bearer {TOKEN}0", f"Basic {TOKEN}", TOKEN])
def test_nobody_is_served_without_the_token(server: Served, given: str):
    answer = post(server, **({"Authorization": given} if given else {}))
    assert answer.status_code == 401
    assert "Authorization: Bearer TOKEN" in answer.text


def test_pages_of_strangers_are_refused_even_with_the_token(server: Served):
    known = {"Authorization": f"Bearer {TOKEN}"}
    assert post(server, **known, Host="evil.example").status_code == 421
    assert post(server, **known, Origin="http://evil.example").status_code == 403


def test_a_chosen_token_is_not_shown(server: Served):
    assert "/token)" in server.said
    assert TOKEN not in server.said


def test_what_cannot_be_served_is_told(server: Served, tmp_path: Path, capsys: pytest.CaptureFixture[str]):
    port = server.url.split(":")[2].partition("/")[0]
    taken = run_command(capsys, "mcp", "--http", port)
    assert (taken.code, f"port {port} cannot be used" in taken.err) == (2, True)
    (tmp_path / "weak").write_text("1234\n")
    weak = run_command(capsys, "mcp", "--http", "0", "--token-file", str(tmp_path / "weak"))
    assert (weak.code, "openssl rand -hex 32" in weak.err) == (2, True)
    assert run_command(capsys, "mcp", "--token-file", str(tmp_path / "weak")).code == 2
