"""Tests the process that forwards a job's connections to the machine's ports."""

import subprocess
import sys

SCRIPT = """
import socket, sys, types
from coterie.sandbox.network import network_helper

sys.meta_path.clear()
with socket.create_server(("127.0.0.1", 0)) as server:
    network_helper._connect_to_port(server.getsockname()[1], server).close()
    network_helper._connect_diverted(types.SimpleNamespace(is_used_by_job=lambda port: False), server).close()
"""


def test_forwarding_a_connection_imports_no_module() -> None:
    """Landlock keeps an ordinary user's helper from reading a Python that is installed in a home directory."""
    result = subprocess.run((sys.executable, "-c", SCRIPT), capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr
