"""A second implementation of SPEC.md, in JavaScript, comes to the same as ours: by all vectors, and beside daemons."""

import json
import subprocess
from pathlib import Path
from typing import Any

from coterie.app.init_and_join import init_coterie, join
from coterie.client.calls.client import Document
from interop.js_process import OBSERVER, js_process
from support.daemon_with_history import OLD_EVENTS, make_pruning_daemon
from support.node_packages import install_locked_packages
from support.real_daemon import DaemonProcess, kill_on_exit, until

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


def test_it_passes_all_vectors() -> None:
    command = ["node", "check_vectors.js"]
    ended = subprocess.run(
        command, cwd=install_locked_packages(OBSERVER), capture_output=True, text=True, timeout=60, check=False
    )
    assert ended.returncode == 0, ended.stdout + ended.stderr


def same(daemon: Document, observed: Any) -> bool:
    """Do both hold the same, and draw the same from it?"""
    told = {key: daemon[key] for key in ("coterie", "digest", "events", "heads", "frontier")}
    return told == {key: observed[key] for key in told}


def test_it_follows_a_coterie_by_gossip(tmp_path: Path) -> None:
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
            seen = observer.until(lambda it: same(one.client.clock(), it))
            peer = seen["peer"]
            until(one.client.members, lambda it: state_of(peer, it) == "alive", 15)

            run = two.submit(tmp_path / "ci.yml")
            two.wait_until_finished(run)
            later = observer.until(lambda it: same(two.client.clock(), it))
            assert later["events"] > seen["events"]
            stored = json.loads(two.run_command("store", "verify", "--json").stdout)  # by now there may be newer events
            assert stored["rebuilt_digest"] == stored["live_digest"]

            assert one.run_command("peer", "remove", "two", "--yes").code == 0  # now members speak under another name
            one.wait_until_finished(one.submit(tmp_path / "ci.yml"))
            observer.until(lambda it: same(one.client.clock(), it))
            assert state_of(peer, one.client.members()) == "alive"
        until(one.client.members, lambda it: state_of(peer, it) == "gone", 15)

        with js_process(tmp_path, "observe.js", "--json", "--once", "--state", str(tmp_path / "state")) as again:
            assert again.until(lambda it: same(one.client.clock(), it))["peer"] == peer


def test_it_takes_over_a_clock_that_forgot(tmp_path: Path) -> None:
    one = make_pruning_daemon(tmp_path / "one")
    with kill_on_exit(one):
        one.start().wait_until_ready()
        until(one.client.clock, lambda it: it["forgotten_until"] and it["events"] < OLD_EVENTS / 2, 180)
        token = json.loads(one.run_command("invite", "--role", "observe", "--json").stdout)["token"]
        with js_process(tmp_path, "observe.js", token, "--json") as observer:
            observer.until(lambda it: same(one.client.clock(), it))


def state_of(peer: str, members: Document) -> str:
    """The state of a member as a daemon sees it."""
    return next((str(each["state"]) for each in members["members"] if each["peer"] == peer), "unheard of")
