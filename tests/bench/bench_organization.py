"""Benchmark of polling an organization's idle repositories on a real Gitea, at the default interval.

A pattern matches them, so the figures include its scans.

The floor is the cost of polling each repository, which the daemon does if its token cannot read the owner's lists. A
busy machine cannot keep that up, so it is measured per round and scaled to the interval. The slow full comparison
begins later than the benchmark ends. It costs one such round in each of its intervals, which is added to the figures.
"""

import shutil
import sys
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import psutil

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench.bench_traffic import DEFAULT_SETTINGS
from bench.figures import Effort, Figure, main
from coterie.app.init_and_join import init_coterie
from coterie.client.calls.client import GIT_TIMEOUT_S
from coterie.forge.sync.added_poller import COMPARISON_INTERVAL_S
from coterie.forge.sync.owner_activity import LISTING_S_PER_REPOSITORY
from coterie.settings.settings import Settings
from support.gitea import ADMIN, ORGANIZATION, GiteaServer, serve_gitea
from support.real_daemon import DaemonProcess, kill_on_exit

REPOSITORIES: Final = 100
INTERVAL_S: Final = Settings().repository_interval_s
LISTINGS: Final = {Effort.QUICK: 1, Effort.NORMAL: 2, Effort.LONG: 6}
GOAL_PERCENT: Final = 5.0
WAIT_S_MAX: Final = 900.0
IDLE_REQUESTS_MAX: Final = 20
"""The most requests in two intervals with which the daemon counts as idle."""


@dataclass(frozen=True, slots=True)
class Probe:
    gitea: GiteaServer
    daemon: DaemonProcess

    def read(self) -> list[float]:
        """Return the CPU seconds of the daemon and of Gitea, with their Git processes, and the requests."""
        seconds = [sum(psutil.Process(pid).cpu_times()[:4]) for pid in (self.daemon.pid, self.gitea.pid)]
        return [*seconds, self.gitea.count_requests()]

    def sample(self, duration_s: float) -> list[float]:
        before = self.read()
        time.sleep(duration_s)
        return [new - old for old, new in zip(before, self.read(), strict=True)]

    def count_fetches(self) -> int:
        return self.gitea.log.read_text().count("/info/refs")

    def wait_until_idle(self) -> None:
        deadline = time.monotonic() + WAIT_S_MAX
        while self.sample(2 * INTERVAL_S)[2] > IDLE_REQUESTS_MAX:
            assert time.monotonic() < deadline, "the daemon keeps asking about idle repositories"

    def measure_idle(self, duration_s: float) -> list[float]:
        """Return the first sample without a fetch. After a start, audits fetch each repository, with pauses."""
        deadline = time.monotonic() + WAIT_S_MAX
        while True:
            self.wait_until_idle()
            fetches, costs = self.count_fetches(), self.sample(duration_s)
            if self.count_fetches() == fetches:
                return costs
            assert time.monotonic() < deadline, "the daemon keeps fetching idle repositories"

    def measure_round(self) -> list[float]:
        """Return the cost of fetching every repository once."""
        before, fetches = self.read(), self.count_fetches()
        while self.count_fetches() < fetches + REPOSITORIES:
            time.sleep(1)
        rounds = (self.count_fetches() - fetches) / REPOSITORIES
        return [(new - old) / rounds for old, new in zip(before, self.read(), strict=True)]

    def measure_push(self, name: str) -> float:
        """Return the seconds from a push until the daemon fetches the repository."""
        path, fetch = f"/repos/{ORGANIZATION}/{name}", f"/{name}.git/info/refs"
        count = self.gitea.log.read_text().count(fetch)
        self.gitea.request("POST", f"{path}/contents/new", {"content": "MQ=="})
        pushed_at = time.monotonic()
        while self.gitea.log.read_text().count(fetch) == count:
            assert time.monotonic() < pushed_at + WAIT_S_MAX, "the push was not noticed"
            time.sleep(0.05)
        return time.monotonic() - pushed_at


def start_daemon(directory: Path, token: str) -> DaemonProcess:
    daemon = DaemonProcess(directory, settings=DEFAULT_SETTINGS, env={"GITEA_TOKEN": token}).start()
    daemon.wait_until_ready()
    return daemon


def measure(effort: Effort) -> Iterator[Figure]:
    if not shutil.which("gitea"):
        print("skipped: Gitea is not installed", file=sys.stderr)
        return
    with tempfile.TemporaryDirectory(prefix="coterie-bench-") as root, serve_gitea(logs_requests=True) as gitea:
        names, directory = [f"r{number}" for number in range(REPOSITORIES)], Path(root) / "poller"
        for name in names:
            gitea.request("POST", f"/orgs/{ORGANIZATION}/repos", {"name": name, "private": True, "auto_init": True})
        init_coterie(directory, "bench")
        with kill_on_exit(daemon := start_daemon(directory, gitea.tokens[ADMIN])):
            for name in names:
                location = {"location": f"{gitea.url}/{ORGANIZATION}/{name}"}
                daemon.client.post("/v1/repositories/add", location, timeout_s=GIT_TIMEOUT_S)
        yield from measure_added(gitea, directory, effort)


def measure_added(gitea: GiteaServer, directory: Path, effort: Effort) -> Iterator[Figure]:
    with kill_on_exit(daemon := start_daemon(directory, gitea.tokens[ADMIN])):
        pattern = {"location": f"{gitea.url}/{ORGANIZATION}/*"}
        daemon.client.post("/v1/repositories/patterns", pattern, timeout_s=GIT_TIMEOUT_S)
        probe = Probe(gitea, daemon)
        duration_s = LISTINGS[effort] * (REPOSITORIES * LISTING_S_PER_REPOSITORY + INTERVAL_S)
        idle, delay_s = probe.measure_idle(duration_s), probe.measure_push("r0")
    with kill_on_exit(daemon := start_daemon(directory, gitea.create_token(ADMIN, "write:repository"))):
        probe = Probe(gitea, daemon)
        probe.measure_round()  # the first one also registers the workflows
        each = probe.measure_round()
    rows = (("the poller", "% of CPU", 100, GOAL_PERCENT), ("Gitea", "% of CPU", 100, GOAL_PERCENT))
    for index, (what, unit, scale, goal) in enumerate((*rows, ("requests", "per poll", INTERVAL_S, None))):
        yield Figure(
            what=f"{REPOSITORIES} idle repositories: {what}",
            value=scale * (idle[index] / duration_s + each[index] / COMPARISON_INTERVAL_S),
            unit=unit,
            goal=goal,
            floor=scale * each[index] / INTERVAL_S,
            floor_is="polling each repository",
            note=f"{scale * idle[index] / duration_s:.1f} without the slow comparison",
        )
    yield Figure(what="from a push to its fetch", value=delay_s, unit="s", note=f"at an interval of {INTERVAL_S:g} s")


if __name__ == "__main__":
    main(measure)
