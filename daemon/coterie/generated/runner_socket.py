"""The requests that the processes of a distributed step send to their job's runner. See `coterie.features.maps`.

Worker processes import this module, so it may depend only on the standard library.
"""

import json
import os
import socket
from pathlib import Path
from typing import Any, Final

from coterie.system.locations import shorten_socket_path
from coterie_protocols.errors import UserError

SOCKET_VARIABLE: Final = "COTERIE_ENGINE_SOCKET"
EXCHANGE_VARIABLE: Final = "COTERIE_ENGINE_EXCHANGE"
"""Names the directory from which the runner takes files."""
FIRST_RUN_VARIABLE: Final = "COTERIE_ENGINE_FIRST_RUN"


def ask_runner(action: str, **arguments: Any) -> Any:
    """Wait for the runner's answer. Raise UserError if it refuses, or does not answer."""
    try:
        with socket.socket(socket.AF_UNIX) as connection:
            with shorten_socket_path(Path(os.environ[SOCKET_VARIABLE])) as address:
                connection.connect(address)
            connection.sendall(json.dumps({"action": action, **arguments}).encode())
            connection.shutdown(socket.SHUT_WR)
            with connection.makefile("rb") as stream:
                answer = json.load(stream)
    except (KeyError, OSError, ValueError):
        raise UserError("the job's runner does not answer", "the job is probably being stopped") from None
    if "error" in answer:
        raise UserError(answer["error"])
    return answer["value"]


def choose_exchange_path() -> Path:
    """Return a new path from which the runner can store an artifact."""
    return Path(os.environ[EXCHANGE_VARIABLE], f"results-{os.urandom(16).hex()}")
