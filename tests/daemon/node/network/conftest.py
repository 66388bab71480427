"""Fixtures for the tests of the network adapter."""

import psutil
import pytest


@pytest.fixture(autouse=True)
def _steady_interfaces(monkeypatch: pytest.MonkeyPatch) -> None:
    """Hide changes of the machine's interfaces, such as the container bridges of tests that run in parallel."""
    addresses, states = psutil.net_if_addrs(), psutil.net_if_stats()
    monkeypatch.setattr(psutil, "net_if_addrs", lambda: addresses)
    monkeypatch.setattr(psutil, "net_if_stats", lambda: states)
