"""Three daemons have the same target: it hears of each change once, also when the one that told it is killed."""

import json
import signal
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from coterie.client.calls.client import Document
from coterie.forge.sync.webhook import is_signed
from support.real_daemon import DaemonProcess, ThreeDaemonCluster, until

pytestmark = pytest.mark.daemons

TOLD_S_MAX = 150.0
SECRET = "hush"
FLOW = """
on: push
jobs: {{test: {{runs-on: ubuntu-latest, steps: [{{name: unit tests, run: "echo 1 is not 2; exit {code}"}}]}}}}
"""


class Hook:
    """A webhook on this machine, and what it got."""

    def __init__(self) -> None:
        self.got: list[Document] = []
        got = self.got

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                body = self.rfile.read(int(self.headers["content-length"]))
                headers = {name.lower(): value for name, value in self.headers.items()}
                got.append({**json.loads(body), "is_signed": is_signed(SECRET.encode(), headers, body)})
                self.send_response(204)
                self.end_headers()

            def log_message(self, *_: object) -> None:
                """Says nothing."""

        self.server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server.server_port}/hook"


@pytest.fixture
def hook() -> Iterator[Hook]:
    double = Hook()
    with double.server:
        serving = threading.Thread(target=double.server.serve_forever)
        serving.start()
        yield double
        double.server.shutdown()
        serving.join()


def run_ci(daemon: DaemonProcess, folder: Path, code: int) -> str:
    """A run of the same workflow, which ends with this exit code."""
    (folder / "ci.yml").write_text(FLOW.format(code=code))
    run = daemon.submit(folder / "ci.yml")
    assert daemon.wait_until_finished(run)["status"] == ("failure" if code else "success")
    return run


def test_a_target_hears_of_each_change_once_though_its_teller_is_killed(hook: Hook, tmp_path: Path) -> None:
    settings = {"public_network": False, "local_discovery": False, "port_mapping": False}
    three = ThreeDaemonCluster(tmp_path, **settings, notify=[{"url": hook.url, "secret": SECRET}])
    try:

        def teller() -> DaemonProcess | None:
            views = ((daemon, daemon.client.notifications()["targets"][0]) for daemon in three.daemons)
            return next((daemon for daemon, target in views if target["is_here"]), None)

        first: DaemonProcess = until(teller, lambda found: found is not None, TOLD_S_MAX)
        failed = run_ci(three.founder, tmp_path, 1)
        for daemon in three.daemons:  # what the others have not heard of is told again
            until(daemon.client.notifications, lambda told: told["targets"][0]["told_at"], TOLD_S_MAX)
        (told,) = hook.got
        assert (told["is_signed"], [(each["run"], each["result"]) for each in told["changes"]]) == (
            True,
            [(failed, "failed")],
        )
        (job,) = told["changes"][0]["jobs"]
        assert (job["job"], job["step"], job["lines"]) == ("test", "unit tests", ["1 is not 2"])

        first.stop(signal.SIGKILL)
        three.daemons.remove(first)
        fixed = run_ci(three.founder, tmp_path, 0)
        until(lambda: hook.got[1:], bool, TOLD_S_MAX)
        assert [(each["run"], each["result"]) for each in hook.got[1]["changes"]] == [(fixed, "fixed")]
    finally:
        three.kill()
