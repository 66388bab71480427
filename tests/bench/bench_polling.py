"""Benchmark of the traffic of polling one unchanged repository at the default interval. It needs root.

The forge and the daemon share a network namespace, and the figures come from the counter of its loopback interface.
They include TCP and IP headers, but no TLS. The fake GitHub sends fewer response headers than the real one.
"""

import json
import shutil
import sys
import tempfile
import time
from collections.abc import Callable, Generator, Iterator, Mapping
from contextlib import AbstractContextManager, ExitStack, contextmanager
from pathlib import Path
from typing import Final

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from bench.bench_traffic import DAY_S, DEFAULT_SETTINGS, WORKFLOWS
from bench.figures import Effort, Figure, main
from coterie.client.calls.client import GIT_TIMEOUT_S
from namespaces.lab import Lab, Machine, has_lab
from namespaces.scattered import NamespaceCluster
from support.fake_forge.forge import FakeForge
from support.fake_forge.server import serve_forge
from support.gitea import serve_gitea
from support.greeting_server import enter_network
from support.real_daemon import DaemonProcess, until

POLLS: Final = {Effort.QUICK: 2, Effort.NORMAL: 12, Effort.LONG: 100}
WARM_UP_POLLS: Final = 3
"""The polls after which an unchanged repository is known to be unchanged."""
POLL_S_MAX: Final = 60.0

Forge = tuple[str, Mapping[str, str]]
"""The URL of a forge with the repository acme/app, and the variables that give a daemon access to it."""


@contextmanager
def serve_on_github(directory: Path) -> Generator[Forge]:
    with serve_forge(FakeForge()) as forge:
        forge.state.git_root = directory
        forge.state.push("acme/app", WORKFLOWS)
        yield forge.url, forge.get_environment()


@contextmanager
def serve_on_gitea(directory: Path) -> Generator[Forge]:
    with serve_gitea() as gitea:
        work = gitea.create_repository("app", directory)
        work.commit(WORKFLOWS)
        work.git("push", "--quiet", "origin", "main")
        yield gitea.url, gitea.get_environment()


def read_loopback_bytes(machine: Machine) -> int:
    (link,) = json.loads(machine.run("ip", "-json", "-stats", "link", "show", "lo"))
    return int(link["stats64"]["tx"]["bytes"])


def wait_for_polls(daemon: DaemonProcess, count: int) -> None:
    def get_poll_time() -> str:
        return str(daemon.client.repositories()["repositories"][0]["looked_at"])

    for _ in range(count):
        until(get_poll_time, get_poll_time().__ne__, POLL_S_MAX)


def measure_forge(name: str, serve: Callable[[Path], AbstractContextManager[Forge]], polls: int) -> Figure:
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="coterie-bench-")))
        cluster = NamespaceCluster(stack.enter_context(Lab()), directory)
        machine = cluster.public_machine("server")
        stack.enter_context(enter_network(machine))
        url, env = stack.enter_context(serve(directory / "git"))
        stack.callback(cluster.end)
        daemon = cluster.start_member("server", machine, DEFAULT_SETTINGS, env)
        daemon.wait_until_ready()
        daemon.client.post("/v1/repositories/add", {"location": f"{url}/acme/app"}, timeout_s=GIT_TIMEOUT_S)
        wait_for_polls(daemon, WARM_UP_POLLS)
        before, started_at = read_loopback_bytes(machine), time.monotonic()
        wait_for_polls(daemon, polls)
        size, elapsed_s = read_loopback_bytes(machine) - before, time.monotonic() - started_at
    note = f"every {elapsed_s / polls:.1f} s: {size / elapsed_s * DAY_S / 1e6:.0f} MB/day"
    return Figure(what=f"a poll of {name} without changes", value=size / polls / 1000, unit="kB", note=note)


def measure(effort: Effort) -> Iterator[Figure]:
    if not has_lab():
        print("skipped: network namespaces need root, ip and nft", file=sys.stderr)
        return
    yield measure_forge("a fake GitHub", serve_on_github, POLLS[effort])
    if shutil.which("gitea"):
        yield measure_forge("Gitea", serve_on_gitea, POLLS[effort])
    else:
        print("skipped: Gitea is not installed", file=sys.stderr)


if __name__ == "__main__":
    main(measure)
