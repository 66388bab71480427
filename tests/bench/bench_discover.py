"""Measures the search for the tagged workflows of 200 repositories: its time and its requests, beside a double."""

import sys
import time
from collections.abc import Iterator
from pathlib import Path

import trio

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench.figures import Effort, Figure, main, percentile
from coterie.forge.api import GitHubApi, http_client
from coterie.forge.hosts import parse_host
from coterie.forge.scanner import RepositoryScanner
from coterie.forge.tokens import Token
from support.fake_forge.forge import FakeForge
from support.fake_forge.server import serve_forge

REPOSITORIES = 200
PLAIN = "on: push\njobs:\n  a:\n    runs-on: ubuntu-latest\n    steps:\n" + "      - run: make all\n" * 60
ROUNDS = {Effort.QUICK: 3, Effort.NORMAL: 9, Effort.LONG: 30}


def github() -> FakeForge:
    """An organisation whose repositories have three workflows each, of which one is tagged."""
    double = FakeForge()
    for number in range(REPOSITORIES):
        texts = {"ci": PLAIN, "release": PLAIN, "scrape": f"env: {{P2P_TAGS: p2p-only}}\n{PLAIN}"}
        files = {f".github/workflows/{name}.yml": f"{text}# {number}\n" for name, text in texts.items()}
        double.state.push(f"acme/app-{number}", files)
    return double


async def looks(double: FakeForge) -> Iterator[tuple[float, int]]:
    """Seconds and requests of a first look and of one that finds nothing new."""
    async with http_client() as http:
        api = GitHubApi(parse_host("", double.get_environment()), Token("token", "bench"), http)
        scanner, taken = RepositoryScanner(api, "acme"), []
        for _ in range(2):
            began, before = time.perf_counter(), api.requests
            await scanner.scan()
            taken.append((time.perf_counter() - began, api.requests - before))
        assert sum(len(found.workflows) for found in scanner.results.values()) == REPOSITORIES
        return iter(taken)


def measure(effort: Effort) -> Iterator[Figure]:
    """The medians."""
    with serve_forge(github()) as double:
        rounds = [tuple(trio.run(looks, double)) for _ in range(ROUNDS[effort])]
    goals = {"a first look": (2000.0, 3), "a look that finds nothing new": (100.0, 1)}
    for index, (what, (goal_ms, requests_max)) in enumerate(goals.items()):
        seconds = [each[index][0] for each in rounds]
        yield Figure(what=f"{what}: time", value=percentile(seconds, 50) * 1e3, unit="ms", goal=goal_ms)
        requests = max(each[index][1] for each in rounds)
        yield Figure(what=f"{what}: requests", value=requests, unit="", goal=requests_max)


if __name__ == "__main__":
    main(measure)
