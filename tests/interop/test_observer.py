"""Tests that the JavaScript implementation of SPEC.md passes the test vectors and agrees with real daemons."""

import json
import subprocess
from pathlib import Path
from typing import Any

import pytest

from coterie.app.init_and_join import init_coterie, join
from coterie.client.calls.client import Document
from interop.js_process import OBSERVER, js_process
from support.daemon_with_history import OLD_EVENTS, make_pruning_daemon
from support.node_packages import install_locked_packages
from support.real_daemon import DaemonProcess, kill_on_exit, until

pytestmark = pytest.mark.system

WORKFLOW = """
on: push
jobs:
  plan:
    runs-on: ubuntu-latest
    outputs: {sizes: '${{ steps.it.outputs.sizes }}'}
    steps: [{id: it, run: "echo 'sizes=[1, 2]' >> $GITHUB_OUTPUT"}]
  build:
    needs: plan
    runs-on: ubuntu-latest
    strategy: {matrix: {size: '${{ fromJSON(needs.plan.outputs.sizes) }}'}}
    steps: [{run: 'test ${{ matrix.size }} = 1'}]
"""


def test_observer_passes_all_vectors() -> None:
    command = ["node", "check_vectors.js"]
    result = subprocess.run(
        command, cwd=install_locked_packages(OBSERVER), capture_output=True, text=True, timeout=60, check=False
    )
    assert result.returncode == 0, result.stdout + result.stderr


def is_in_sync(daemon: Document, observed: Any) -> bool:
    """Return whether the daemon and the observer have the same events and state."""
    expected = {key: daemon[key] for key in ("coterie", "digest", "events", "heads", "frontier")}
    return expected == {key: observed[key] for key in expected}


def test_observer_follows_a_coterie_by_gossip(tmp_path: Path) -> None:
    init_coterie(tmp_path / "one", "two")
    one, two = DaemonProcess(tmp_path / "one"), DaemonProcess(tmp_path / "two")
    with kill_on_exit(one, two):
        one.start().wait_until_ready()
        join(
            tmp_path / "two",
            one.client.invite({"roles": ["work", "submit"], "uses": 1, "valid_s": 600.0})["token"],
            "two",
            (),
            2,
        )
        two.start().wait_until_ready()
        (tmp_path / "ci.yml").write_text(WORKFLOW)
        assert one.wait_until_finished(one.submit(tmp_path / "ci.yml"))["status"] == "failure"

        token = json.loads(one.run_command("invite", "--role", "observe", "--json").stdout)["token"]
        with js_process(tmp_path, "observe.js", token, "--json", "--state", str(tmp_path / "state")) as observer:
            seen = observer.until(lambda document: is_in_sync(one.client.clock(), document))
            peer = seen["peer"]
            until(one.client.members, lambda document: get_member_state(peer, document) == "alive", 15)

            run = two.submit(tmp_path / "ci.yml")
            two.wait_until_finished(run)
            later = observer.until(lambda document: is_in_sync(two.client.clock(), document))
            assert later["events"] > seen["events"]
            stored = json.loads(two.run_command("store", "verify", "--json").stdout)  # Newer events may exist by now.
            assert stored["rebuilt_digest"] == stored["live_digest"]

            assert one.run_command("peer", "remove", "two", "--yes").code == 0  # Changes the coterie's alias.
            one.wait_until_finished(one.submit(tmp_path / "ci.yml"))
            observer.until(lambda document: is_in_sync(one.client.clock(), document))
            assert get_member_state(peer, one.client.members()) == "alive"
        until(one.client.members, lambda document: get_member_state(peer, document) == "gone", 15)

        with js_process(tmp_path, "observe.js", "--json", "--once", "--state", str(tmp_path / "state")) as again:
            assert again.until(lambda document: is_in_sync(one.client.clock(), document))["peer"] == peer


@pytest.mark.nightly
def test_observer_syncs_from_a_pruned_clock(tmp_path: Path) -> None:
    one = make_pruning_daemon(tmp_path / "one")
    with kill_on_exit(one):
        one.start().wait_until_ready()
        until(
            one.client.clock, lambda document: document["forgotten_until"] and document["events"] < OLD_EVENTS / 2, 180
        )
        token = json.loads(one.run_command("invite", "--role", "observe", "--json").stdout)["token"]
        with js_process(tmp_path, "observe.js", token, "--json") as observer:
            observer.until(lambda document: is_in_sync(one.client.clock(), document))


def get_member_state(peer: str, members: Document) -> str:
    """Return the state of `peer` in a daemon's member list."""
    return next((str(member["state"]) for member in members["members"] if member["peer"] == peer), "unknown member")
