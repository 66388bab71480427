"""The browser of the tests keeps its network, but does not see interfaces change."""

import subprocess
import sys
from pathlib import Path

PROGRAM = "from socket import *; socket(); print('internet', flush=True); socket(AF_NETLINK, SOCK_RAW)"


def test_only_netlink_sockets_are_denied() -> None:
    command = [sys.executable, Path(__file__).with_name("without_netlink.py"), sys.executable, "-c", PROGRAM]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert result.stdout == "internet\n"
    assert "PermissionError" in result.stderr
