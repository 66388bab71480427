"""Benchmark of tagged workflow discovery in 200 repositories on a fake forge: duration and request count."""

import sys
import time
from collections.abc import Iterator
from pathlib import Path

import trio

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench.figures import Effort, Figure, main, percentile
from coterie.forge.client.api import GitHubApi, http_client
from coterie.forge.credentials.tokens import Token
from coterie.forge.discovery.scanner import RepositoryScanner
from coterie.forge.hosts import parse_host
from support.fake_forge.forge import FakeForge
from support.fake_forge.server import serve_forge

REPOSITORIES = 200
PLAIN = "on: push\njobs:\n  a:\n    runs-on: ubuntu-latest\n    steps:\n" + "      - run: make all\n" * 60
ROUNDS = {Effort.QUICK: 3, Effort.NORMAL: 9, Effort.LONG: 30}


def make_fake_forge() -> FakeForge:
    """Return a fake forge whose repositories each have three workflows, one of them tagged."""
    forge = FakeForge()
    for number in range(REPOSITORIES):
        workflows = {"ci": PLAIN, "release": PLAIN, "scrape": f"env: {{P2P_TAGS: p2p-only}}\n{PLAIN}"}
        files = {f".github/workflows/{name}.yml": f"{text}# {number}\n" for name, text in workflows.items()}
        forge.state.push(f"acme/app-{number}", files)
    return forge


async def measure_scans(fake_forge: FakeForge) -> Iterator[tuple[float, int]]:
    """Return the duration and request count of an initial scan and of a scan with no changes."""
    async with http_client() as http:
        api = GitHubApi(parse_host("", fake_forge.get_environment()), Token("token", "bench"), http)
        scanner, samples = RepositoryScanner(api, "acme"), []
        for _ in range(2):
            start_time, before = time.perf_counter(), api.requests
            await scanner.scan()
            samples.append((time.perf_counter() - start_time, api.requests - before))
        assert sum(len(result.workflows) for result in scanner.results.values()) == REPOSITORIES
        return iter(samples)


def measure(effort: Effort) -> Iterator[Figure]:
    with serve_forge(make_fake_forge()) as forge:
        rounds = [tuple(trio.run(measure_scans, forge)) for _ in range(ROUNDS[effort])]
    goals = {"initial scan": (2000.0, 3), "scan with no changes": (100.0, 1)}
    for index, (what, (goal_ms, requests_max)) in enumerate(goals.items()):
        seconds = [scans[index][0] for scans in rounds]
        yield Figure(what=f"{what}: time", value=percentile(seconds, 50) * 1e3, unit="ms", goal=goal_ms)
        requests = max(scans[index][1] for scans in rounds)
        yield Figure(what=f"{what}: requests", value=requests, unit="", goal=requests_max)


if __name__ == "__main__":
    main(measure)
