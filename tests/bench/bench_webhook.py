"""Benchmark of the time from a webhook delivery to the first line of the first step, beside release 0.3.0.

Each round pushes a commit to a fake GitHub and delivers its webhook to a real daemon. Polling is too rare to start any
run. The rounds alternate between the two versions, so that system load affects both equally. The other floor is a bare
`git fetch` of the same commit from the same server.
"""

import json
import socket
import sys
import tempfile
import time
from collections.abc import Callable, Generator, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from itertools import count
from pathlib import Path

import httpx

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench.figures import Effort, Figure, main, percentile
from bench.installations import RELEASE, TIMES_RELEASE_MAX, Installation, install_versions
from bench.testnets import wait_until, wait_until_finished
from coterie.client.calls.client import GIT_TIMEOUT_S, Client
from coterie.forge.sync.webhook import SECRET_VARIABLE, compute_signature
from support.fake_forge.forge import FakeForge
from support.fake_forge.server import serve_forge
from support.fake_forge.state import Repo
from support.git_repository import WorkTree

ROUNDS = {Effort.QUICK: 5, Effort.NORMAL: 20, Effort.LONG: 100}
GOAL_MS = 1000.0
PAUSE_S = 0.3
"""The time after a job in which a daemon cleans up and reports its status."""
SECRET = "only-for-benchmarks"
WORKFLOW = "on: push\njobs: {a: {runs-on: ubuntu-latest, steps: [{run: 'echo $EPOCHREALTIME > %s/$GITHUB_SHA'}]}}\n"


def deliver(http: httpx.Client, repo: Repo, event: str, payload: Mapping[str, object]) -> None:
    """Send a signed webhook."""
    repository = {"id": repo.id, "full_name": repo.full_name}
    body = json.dumps({**payload, "repository": repository, "sender": {"login": "ada"}}).encode()
    signature = compute_signature(SECRET.encode(), body)
    headers = {"x-github-event": event, "x-github-delivery": signature, "x-hub-signature-256": f"sha256={signature}"}
    http.post("/", content=body, headers=headers).raise_for_status()


def deliver_push(http: httpx.Client, repo: Repo, before: str) -> None:
    """Send the webhook for a repository's last push."""
    deliver(http, repo, "push", {"ref": "refs/heads/main", "before": before, "after": repo.commit})


@contextmanager
def serve_webhooks(
    version: Installation, settings: Mapping[str, object], env: Mapping[str, str]
) -> Generator[tuple[FakeForge, Client, httpx.Client]]:
    """Run a forge and a daemon. Yield the forge, and clients for the daemon's control socket and its webhook."""
    forge = FakeForge()
    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = f"127.0.0.1:{listener.getsockname()[1]}"
    settings = {**settings, "github": {"webhook": address, "interval_s": 3600}}
    with (
        serve_forge(forge),
        version.run_daemon(settings, {**env, **forge.get_environment(), SECRET_VARIABLE: SECRET}) as (client, _),
        httpx.Client(base_url=f"http://{address}", trust_env=False) as http,
    ):
        forge.state.git_root = version.home / "git"
        yield forge, client, http


@contextmanager
def serve_repository(version: Installation) -> Generator[Callable[[], tuple[float, float]]]:
    """Yield a function that pushes, and times the first step and a bare fetch in ms."""
    folder, numbers = version.home, count()
    with serve_webhooks(version, {}, {}) as (forge, client, http):
        repo = forge.state.push("acme/app", {".github/workflows/ci.yml": WORKFLOW % folder})
        clone = WorkTree.create(folder / "clone")
        client.post("/v1/repositories/add", {"location": f"{forge.url}/acme/app"}, timeout_s=GIT_TIMEOUT_S)

        def time_push() -> tuple[float, float]:
            nonlocal repo
            before = repo.commit
            repo = forge.state.push("acme/app", {"number": str(next(numbers))})
            start_ns, stamp_file = time.time_ns(), folder / repo.commit
            clone.git("fetch", "--quiet", f"{forge.url}/acme/app.git", "main:fetched")
            fetch_ms, start_ns = (time.time_ns() - start_ns) / 1e6, time.time_ns()
            deliver_push(http, repo, before)
            wait_until(stamp_file.exists, "the first step", look_s=PAUSE_S)
            wait_until_finished(client, client.runs(1)["runs"][0]["run"])
            time.sleep(PAUSE_S)
            return (float(stamp_file.read_text()) * 1e9 - start_ns) / 1e6, fetch_ms

        yield time_push


def measure(effort: Effort) -> Iterator[Figure]:
    """Report the median and the 90th percentile, and compare the median with that of the release."""
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="coterie-bench-")))
        timers = [stack.enter_context(serve_repository(version)) for version in install_versions(folder)]
        _, *rounds = ([timer() for timer in timers] for _ in range(1 + ROUNDS[effort]))  # the first warms up imports
    times_ms, fetches_ms = zip(*(current for current, _ in rounds), strict=True)
    for percent in (50, 90):
        yield Figure(
            what=f"webhook to first step, p{percent}",
            value=percentile(times_ms, percent),
            unit="ms",
            goal=GOAL_MS,
            floor=percentile(fetches_ms, percent),
            floor_is="git fetch",
        )
    release_ms = percentile([time_ms for _, (time_ms, _) in rounds], 50)
    yield Figure(
        what=f"the same beside {RELEASE}, p50",
        value=percentile(times_ms, 50),
        unit="ms",
        goal=TIMES_RELEASE_MAX * release_ms,
        floor=release_ms,
        floor_is=RELEASE,
    )


if __name__ == "__main__":
    main(measure)
