"""Runs the health checks of a job's containers. Podman leaves that to systemd timers, which a job does not have."""

import json
import socket
import threading
import time
from contextlib import closing
from http import HTTPStatus
from http.client import HTTPConnection, HTTPResponse
from typing import Any, Final
from urllib.parse import urlencode

_API: Final = "/v4.0.0/libpod"
_INTERVAL_S: Final = 30.0
_START_INTERVAL_S: Final = 1.0
"""The interval during a check's start period, in which failures do not count."""
_SECONDS_PER_NS: Final = 1e-9


def run_health_checks(socket_path: str) -> None:
    """Check each container that starts, until the engine at `socket_path` exits."""
    query = urlencode({"since": "1", "filters": json.dumps({"type": ["container"], "event": ["start"]})})
    with closing(_request(socket_path, f"/events?{query}")) as events:
        for line in events:
            threading.Thread(target=_follow, args=(socket_path, json.loads(line)["id"]), daemon=True).start()


def _follow(socket_path: str, container: str) -> None:
    """Run a container's check at its interval, until the container stops or restarts."""
    first = _inspect(socket_path, container)
    check: dict[str, Any] = first.get("Config", {}).get("Healthcheck") or {}
    if check.get("Test") in (None, [], ["NONE"]):
        return
    start_period_ends_at = time.monotonic() + check.get("StartPeriod", 0) * _SECONDS_PER_NS
    interval_s = check.get("Interval", 0) * _SECONDS_PER_NS or _INTERVAL_S
    while True:
        time.sleep(min(interval_s, _START_INTERVAL_S) if time.monotonic() < start_period_ends_at else interval_s)
        state = _inspect(socket_path, container).get("State", {})
        if not (state.get("Running") or state.get("Paused")) or state["StartedAt"] != first["State"]["StartedAt"]:
            return
        _request(socket_path, f"/containers/{container}/healthcheck").close()


def _inspect(socket_path: str, container: str) -> dict[str, Any]:
    """Return the details of a container, or nothing if it has been removed."""
    with closing(_request(socket_path, f"/containers/{container}/json")) as response:
        details: dict[str, Any] = json.load(response) if response.status == HTTPStatus.OK else {}
        return details


def _request(socket_path: str, path: str) -> HTTPResponse:
    connection = HTTPConnection("localhost")
    connection.sock = socket.socket(socket.AF_UNIX)
    connection.sock.connect(socket_path)
    connection.request("GET", _API + path, headers={"Connection": "close"})
    return connection.getresponse()
