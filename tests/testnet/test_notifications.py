"""Tests that a target shared by three daemons is notified once per change, even if the notifier is killed."""

import json
import signal
import threading
from collections.abc import Iterator
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from coterie.client.calls.client import Document
from coterie.forge.sync.webhook import is_signed
from coterie.formats.log_lines import NO_CHECKOUT_HINT
from support.real_daemon import DaemonProcess, ThreeDaemonCluster, until

pytestmark = pytest.mark.daemons

NOTIFY_S_MAX = 150.0
SECRET = "hush"
FLOW = """
on: push
jobs: {{test: {{runs-on: ubuntu-latest, steps: [{{name: unit tests, run: "echo 1 is not 2; exit {code}"}}]}}}}
"""


class FakeWebhook:
    """A local webhook that records its requests."""

    def __init__(self) -> None:
        self.requests: list[Document] = []
        requests = self.requests

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                body = self.rfile.read(int(self.headers["content-length"]))
                headers = {name.lower(): value for name, value in self.headers.items()}
                requests.append({**json.loads(body), "is_signed": is_signed(SECRET.encode(), headers, body)})
                self.send_response(204)
                self.end_headers()

            def log_message(self, *_: object) -> None:
                """Suppress request logging."""

        self.server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server.server_port}/hook"


@pytest.fixture
def hook() -> Iterator[FakeWebhook]:
    webhook = FakeWebhook()
    with webhook.server:
        serving = threading.Thread(target=webhook.server.serve_forever)
        serving.start()
        yield webhook
        webhook.server.shutdown()
        serving.join()


def run_ci(daemon: DaemonProcess, directory: Path, code: int) -> str:
    """Run the test workflow so that it exits with `code`, and return the run ID."""
    (directory / "ci.yml").write_text(FLOW.format(code=code))
    run = daemon.submit(directory / "ci.yml")
    assert daemon.wait_until_finished(run)["status"] == ("failure" if code else "success")
    return run


@pytest.mark.usefixtures("short_leases")
def test_target_is_notified_once_per_change_when_the_notifier_is_killed(hook: FakeWebhook, tmp_path: Path) -> None:
    settings = {"public_network": False, "local_discovery": False, "port_mapping": False}
    cluster = ThreeDaemonCluster(tmp_path, **settings, notify=[{"url": hook.url, "secret": SECRET}])
    try:

        def find_notifier() -> DaemonProcess | None:
            views = ((daemon, daemon.client.get("/v1/notifications")["targets"][0]) for daemon in cluster.daemons)
            return next((daemon for daemon, target in views if target["is_here"]), None)

        first: DaemonProcess = until(find_notifier, lambda candidate: candidate is not None, NOTIFY_S_MAX)
        failed = run_ci(cluster.founder, tmp_path, 1)
        # The notification would be repeated unless the other daemons know that it was sent.
        for daemon in cluster.daemons:
            until(
                partial(daemon.client.get, "/v1/notifications"),
                lambda document: document["targets"][0]["told_at"],
                NOTIFY_S_MAX,
            )
        (document,) = hook.requests
        assert (document["is_signed"], [(change["run"], change["result"]) for change in document["changes"]]) == (
            True,
            [(failed, "failed")],
        )
        (job,) = document["changes"][0]["jobs"]
        assert (job["job"], job["step"], job["lines"]) == ("test", "unit tests", ["1 is not 2", NO_CHECKOUT_HINT])

        first.stop(signal.SIGKILL)
        cluster.daemons.remove(first)
        fixed = run_ci(cluster.founder, tmp_path, 0)
        until(lambda: hook.requests[1:], bool, NOTIFY_S_MAX)
        assert [(change["run"], change["result"]) for change in hook.requests[1]["changes"]] == [(fixed, "fixed")]
    finally:
        cluster.kill()
