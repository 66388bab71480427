"""Tests workers on two real daemons, including failover when a worker or its daemon is killed."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from coterie.app.init_and_join import init_coterie, join
from coterie.client.calls.connection import RequestRejected
from coterie.client.client import Client
from coterie.client.worker_task import TaskFailed, WorkerTask
from support.real_daemon import START_S_MAX, DaemonProcess, kill_on_exit, make_isolated_env, until

pytestmark = pytest.mark.daemons

EXAMPLES = Path(__file__).resolve().parents[2] / "config/examples/workers"
BIN = Path(sys.executable).parent
WAIT_S = 60.0
SUM_OF_A = "559aead08264d5795d3909718cdd05abd49572e84fe55590eef31a88a08fdffd"


@pytest.fixture
def pair(tmp_path: Path) -> Iterator[tuple[DaemonProcess, DaemonProcess]]:
    """Two connected members."""
    init_coterie(tmp_path / "one", "pair")
    one, two = DaemonProcess(tmp_path / "one"), DaemonProcess(tmp_path / "two")
    with kill_on_exit(one, two):
        one.start().wait_until_ready()
        token = one.client.invite({"roles": ["work", "submit"], "uses": 1, "valid_s": 600.0})["token"]
        join(tmp_path / "two", token, "two", (), 2)
        two.start().wait_until_ready()
        for daemon in (one, two):
            until(daemon.client.status, lambda it: it["connected"] == 1, START_S_MAX)
        yield one, two


class Programs:
    """A launcher for user programs that kills them when the test ends."""

    def __init__(self, daemon: DaemonProcess, stack: ExitStack) -> None:
        self._daemon = daemon
        self._stack = stack

    def start(self, *command: str | Path, **env: str) -> "subprocess.Popen[str]":
        """Start a program with COTERIE_SOCKET set and `coterie` on its PATH."""
        home = self._daemon.data_dir.parent
        path = {"COTERIE_SOCKET": str(self._daemon.socket), "PATH": f"{BIN}:{os.environ['PATH']}"}
        program = subprocess.Popen(
            list(map(str, command)), env={**make_isolated_env(home), **path, **env}, text=True, stdout=subprocess.PIPE
        )
        self._stack.enter_context(program)  # waits for the process and closes its pipe
        self._stack.callback(program.kill)
        return program


@pytest.fixture
def programs(pair: tuple[DaemonProcess, DaemonProcess]) -> Iterator[Programs]:
    with ExitStack() as stack:
        yield Programs(pair[1], stack)


def wait_for_workers(daemon: DaemonProcess, count: int = 1) -> None:
    """Wait until `count` workers are connected to the daemon."""
    until(daemon.client.status, lambda it: it["workers"] == count, WAIT_S)


@pytest.mark.parametrize(
    ("command", "tag", "task_input", "expected"),
    [
        ((sys.executable, "gpu.py"), "gpu", "how do you do", "od uoy od woh"),
        pytest.param(("bash", "checksums.sh"), "files", "{file}", SUM_OF_A, marks=pytest.mark.needs_tool("jq")),
        (
            (sys.executable, "browsers.py"),
            "browser",
            {"url": "http://page.test/"},
            {"html": "<p>http://page.test/</p>\n"},
        ),
    ],
    ids=["gpu", "checksums", "browsers"],
)
def test_example_workers_process_tasks(
    pair: tuple[DaemonProcess, DaemonProcess], programs: Programs, tmp_path: Path,
    command: tuple[str, str], tag: str, task_input: object, expected: object,
) -> None:  # fmt: skip
    (tmp_path / "file").write_text("A")
    browser = tmp_path / "browser"
    browser.write_text('#!/bin/sh\necho "<p>$3</p>"\n')
    browser.chmod(0o700)
    programs.start(command[0], EXAMPLES / command[1], BROWSER=str(browser))
    client = Client(pair[0].socket)
    first = str(tmp_path / "file") if task_input == "{file}" else task_input
    assert client.submit_task("one", first, tags=[tag]).wait(WAIT_S).output == expected
    with pytest.raises(TaskFailed):
        client.submit_task("broken", {"url": "--version"}, tags=[tag]).wait(WAIT_S)
    assert client.submit_task("two", first, tags=[tag]).wait(WAIT_S).output == expected


def test_task_is_retried_when_its_worker_is_killed(
    pair: tuple[DaemonProcess, DaemonProcess], programs: Programs
) -> None:
    one, two = pair
    script = "read -r id input < <(coterie task next --wait | cat); echo $id; while sleep 1; do :; done"
    worker = programs.start("bash", "-c", script)
    wait_for_workers(two)
    task = Client(one.socket).submit_task("precious")
    assert worker.stdout is not None
    assert worker.stdout.readline().strip() == task.id
    # The claim reaches the first daemon by gossip. The pipeline has exited, but the script still holds the task.
    until(lambda: task.refresh().status, lambda status: status == "running", WAIT_S)
    assert task.document["attempt"] == 1
    worker.kill()
    retry = Client(one.socket).next_task(wait=WAIT_S)
    assert retry is not None
    assert (retry.id, retry.document["attempt"]) == (task.id, 2)
    retry.complete("done")
    assert task.wait(WAIT_S).output == "done"


@pytest.mark.usefixtures("short_leases")
def test_task_is_retried_when_its_workers_daemon_is_killed(pair: tuple[DaemonProcess, DaemonProcess]) -> None:
    one, two = pair
    task = Client(one.socket).submit_task("precious", tags=["x"])
    lost = Client(two.socket).next_task(["x"], wait=WAIT_S)
    assert lost is not None
    until(lambda: task.refresh().status, lambda status: status == "running", WAIT_S)
    two.stop(signal.SIGKILL)
    retry = Client(one.socket).next_task(["x"], wait=WAIT_S)
    assert retry is not None
    two.start().wait_until_ready()
    with lost:  # its daemon has restarted and knows that the task was reassigned
        until(lambda: _heartbeat(lost), lambda message: "the task is held by another worker, on one" in message, WAIT_S)
        lost.complete("late")
    retry.complete("in time")
    assert task.wait(WAIT_S).output == "in time"
    one.assert_store_valid()


def test_a_worker_that_finishes_during_a_restart_continues(pair, monkeypatch) -> None:
    daemon, _ = pair
    client = Client(daemon.socket)
    submitted = client.submit_task("work")
    monkeypatch.setattr("coterie.client.worker_task.sleep", lambda _: daemon.start().wait_until_ready())
    with client.next_task(wait=WAIT_S) as task:
        daemon.stop()
        task.complete(1)
    client.submit_task("more work")
    daemon.stop()
    while not submitted.done:
        with client.next_task(wait=WAIT_S) as task:
            task.complete(1)
        submitted.refresh()
    assert submitted.output == 1


def _heartbeat(task: WorkerTask) -> str:
    try:
        task.heartbeat()
    except RequestRejected as error:
        return error.message
    return ""


def test_interrupted_task_next_does_not_consume_a_task(
    pair: tuple[DaemonProcess, DaemonProcess], programs: Programs
) -> None:
    waiting = programs.start("coterie", "task", "next", "--wait")
    wait_for_workers(pair[1])
    waiting.send_signal(signal.SIGINT)
    assert waiting.wait(WAIT_S) == 130
    wait_for_workers(pair[1], 0)
    submitted = pair[0].run_command("task", "submit", "--name", "later", "--input", "1")
    taken = pair[1].run_command("task", "next", "--json", "--wait", "30", "--lease", "30")
    assert json.loads(taken.stdout)["task"]["task"] == submitted.stdout.strip()
