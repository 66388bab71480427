"""Benchmark of the time from a webhook delivery to the first line of the first step, with a real daemon.

Each round pushes a commit to a fake GitHub and delivers its webhook. Polling is too rare to start any run. The floor is
a bare `git fetch` of the same commit from the same server.
"""

import json
import socket
import sys
import tempfile
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from unittest.mock import patch

import httpx

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench.figures import Effort, Figure, main, percentile
from bench.testnets import make_client, testnet, wait_until, wait_until_finished
from coterie.admin.testnet import processes
from coterie.admin.testnet.processes import build_clean_environment
from coterie.forge.sync.webhook import SECRET_VARIABLE, compute_signature
from support.fake_forge.forge import FakeForge
from support.fake_forge.server import serve_forge
from support.fake_forge.state import Repo
from support.git_repository import WorkTree

ROUNDS = {Effort.QUICK: 5, Effort.NORMAL: 20, Effort.LONG: 100}
GOAL_MS = 1000.0
OFFLINE = {"public_network": False, "local_discovery": False, "port_mapping": False}
SECRET = "only-for-benchmarks"
WORKFLOW = "on: push\njobs: {a: {runs-on: ubuntu-latest, steps: [{run: 'echo $EPOCHREALTIME > %s/$GITHUB_SHA'}]}}\n"


def build_environment(forge: FakeForge) -> dict[str, str]:
    """Return the daemon's environment. A testnet would remove the webhook's secret from it."""
    return {**build_clean_environment(), **forge.get_environment(), SECRET_VARIABLE: SECRET}


def deliver_push(http: httpx.Client, repo: Repo, before: str) -> None:
    """Send the webhook for a repository's last push."""
    payload = {"ref": "refs/heads/main", "before": before, "after": repo.commit, "sender": {"login": "ada"}}
    body = json.dumps({**payload, "repository": {"id": repo.id, "full_name": repo.full_name}}).encode()
    signature = f"sha256={compute_signature(SECRET.encode(), body)}"
    headers = {"x-github-event": "push", "x-github-delivery": repo.commit, "x-hub-signature-256": signature}
    http.post("/", content=body, headers=headers).raise_for_status()


def measure(effort: Effort) -> Iterator[Figure]:
    """Report the median and the 90th percentile."""
    forge, times_ms, floors_ms = FakeForge(), list[float](), list[float]()
    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = f"127.0.0.1:{listener.getsockname()[1]}"
    with (
        tempfile.TemporaryDirectory(prefix="coterie-bench-") as folder,
        serve_forge(forge),
        patch.object(processes, "build_clean_environment", partial(build_environment, forge)),
        testnet(1, **OFFLINE, github={"webhook": address, "interval_s": 3600}) as state,
        httpx.Client(base_url=f"http://{address}", trust_env=False) as http,
    ):
        forge.state.git_root = Path(folder) / "git"
        repo = forge.state.push("acme/app", {".github/workflows/ci.yml": WORKFLOW % folder})
        client, clone = make_client(state.peers[0]), WorkTree.create(Path(folder) / "clone")
        client.add_repository({"location": f"{forge.url}/acme/app"})
        for number in range(1 + ROUNDS[effort]):
            before = repo.commit
            repo = forge.state.push("acme/app", {"number": str(number)})
            start_ns, stamp_file = time.time_ns(), Path(folder) / repo.commit
            clone.git("fetch", "--quiet", f"{forge.url}/acme/app.git", "main:fetched")
            floors_ms.append((time.time_ns() - start_ns) / 1e6)
            start_ns = time.time_ns()
            deliver_push(http, repo, before)
            wait_until(stamp_file.exists, "the first step")
            wait_until_finished(client, client.runs(1)["runs"][0]["run"])
            times_ms.append((float(stamp_file.read_text()) * 1e9 - start_ns) / 1e6)
    for percent in (50, 90):  # the first round warms up lazy imports
        yield Figure(
            what=f"webhook to first step, p{percent}",
            value=percentile(times_ms[1:], percent),
            unit="ms",
            goal=GOAL_MS,
            floor=percentile(floors_ms[1:], percent),
            floor_is="git fetch",
        )


if __name__ == "__main__":
    main(measure)
