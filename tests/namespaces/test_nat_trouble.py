"""Tests for members behind NATs on slow, lossy or failing links."""

import time
from pathlib import Path
from typing import Any, Final

import pytest

from namespaces.scattered import LinkProfile, NamespaceCluster, wait_until_all_connected
from namespaces.test_nat import runs_afar
from namespaces.test_nat import scattered as scattered
from support.real_daemon import until

pytestmark = [pytest.mark.daemons, pytest.mark.nightly]

SLOW: Final = LinkProfile(200, 0.05)
DEFAULT_TIMING: Final[dict[str, Any]] = {"lease_s": 12.0, "presence_interval_s": 10.0}


def test_leases_survive_a_slow_lossy_link(scattered: NamespaceCluster, tmp_path: Path) -> None:
    relay = scattered.in_public("relay", slots=0, **DEFAULT_TIMING)
    near = scattered.at_home("near", **DEFAULT_TIMING)
    far = scattered.at_home("far", "symmetric", SLOW, labels=["far"], **DEFAULT_TIMING)
    wait_until_all_connected(relay, near, far)
    runs_afar(near, tmp_path, seconds=20)


def test_members_reconnect_after_a_link_failure(scattered: NamespaceCluster, tmp_path: Path) -> None:
    relay = scattered.in_public("relay", slots=0)
    near, far = scattered.at_home("near"), scattered.at_home("far", labels=["far"])
    wait_until_all_connected(relay, near, far)
    scattered.machines["far"].unplug()
    until(far.client.status, lambda status: status["connected"] == 0, 60.0)
    scattered.machines["far"].plug()
    started_at = time.monotonic()
    wait_until_all_connected(relay, near, far)
    print(f"connected again after {time.monotonic() - started_at:.1f} s")
    runs_afar(near, tmp_path)
