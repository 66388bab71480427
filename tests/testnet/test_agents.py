"""Tests `coterie mcp` against a real daemon: run a workflow and find out why it failed."""

import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from mcp import Client, StdioServerParameters

from coterie.app.init_and_join import init_coterie
from support.real_daemon import DaemonProcess, kill_on_exit, make_isolated_env

pytestmark = pytest.mark.daemons

FLOW = """
on: push
jobs:
  test:
    runs-on: ubuntu-latest
    steps:
      - name: unit tests
        run: |
          echo "::error file=src/app.py,line=12::division by zero"
          exit 3
"""


@pytest.fixture
def daemon(tmp_path: Path) -> Iterator[DaemonProcess]:
    init_coterie(tmp_path / "one", "agents")
    settings = {"public_network": False, "local_discovery": False, "port_mapping": False}
    process = DaemonProcess(tmp_path / "one", settings=settings)
    with kill_on_exit(process):
        process.start().wait_until_ready()
        yield process


@pytest.mark.parametrize("protocol", ["legacy", "2026-07-28"])
async def test_agent_runs_a_workflow_and_reads_the_failure(daemon: DaemonProcess, tmp_path: Path, protocol: str):
    (tmp_path / "flow.yml").write_text(FLOW)
    env = {**make_isolated_env(tmp_path), "COTERIE_SOCKET": str(daemon.socket)}
    command = StdioServerParameters(command=sys.executable, args=["-m", "coterie.cli", "mcp"], env=env, cwd=tmp_path)
    async with Client(command, mode=protocol) as client:
        started = await client.call_tool("run_workflow", {"workflow": "flow.yml"})
        name = started.content[0].text.split("run ")[1].split(":")[0]
        finished = await client.call_tool("wait_for_run", {"run": name})
        logs = await client.call_tool("get_logs", {"run": name})
    assert not any(response.is_error for response in (started, finished, logs))
    assert f"run {name}: failure" in finished.content[0].text
    assert "| src/app.py:12 division by zero" in finished.content[0].text
    assert "| error: Process completed with exit code 3." in logs.content[0].text.splitlines()
    assert daemon.client.run(name)["status"] == "failure"
