"""Runs the health checks of a job's containers. Podman leaves that to systemd timers, which a job does not have."""

import time
from typing import Any, Final

from coterie.actions.runner.job_helpers.engine.podman_api import PodmanApi

_INTERVAL_S: Final = 30.0
_START_INTERVAL_S: Final = 1.0
"""The interval during a check's start period, in which failures do not count."""
_SECONDS_PER_NS: Final = 1e-9


def check_health(api: PodmanApi, container: str) -> None:
    """Run the check of a container that has just started at its interval, until the container stops or restarts."""
    first = api.inspect(container)
    check: dict[str, Any] = first.get("Config", {}).get("Healthcheck") or {}
    if check.get("Test") in (None, [], ["NONE"]):
        return
    start_period_ends_at = time.monotonic() + check.get("StartPeriod", 0) * _SECONDS_PER_NS
    interval_s = check.get("Interval", 0) * _SECONDS_PER_NS or _INTERVAL_S
    while True:
        time.sleep(min(interval_s, _START_INTERVAL_S) if time.monotonic() < start_period_ends_at else interval_s)
        state = api.inspect(container).get("State", {})
        if not (state.get("Running") or state.get("Paused")) or state["StartedAt"] != first["State"]["StartedAt"]:
            return
        api.run_health_check(container)
