"""Tests that members on any two kinds of network work together once the coterie has a relay on port 443.

The address ranges are global ones, because the daemon treats private ranges differently. No traffic leaves the lab.
"""

import random
import re
import subprocess
import sys
from collections.abc import Generator
from contextlib import ExitStack, suppress
from itertools import combinations_with_replacement
from pathlib import Path
from typing import Final

import pytest

from coterie.app.init_and_join import init_coterie, join
from coterie_protocols.errors import UserError
from namespaces.lab import Lab, Machine, require_lab
from namespaces.scattered import CONNECTED_S_MAX, SETTINGS, peer_of, wait_until_all_connected
from support import connect_proxy
from support.real_daemon import DaemonProcess, until
from support.tools import require_tool

pytestmark = pytest.mark.daemons

KINDS: Final = ("public", "cone", "symmetric", "port-443", "proxy", "ipv6")
QUICK_PAIRS: Final = {("proxy", "ipv6")}
RELAY_SETTINGS: Final = {"listen": ["/ip4/0.0.0.0/tcp/443", "/ip6/::/tcp/443"], "slots": 0}
"""The settings in "Run a relay" in docs/operation/network.md."""
DIRECT_PAIRS: Final = {("public", "public"), ("public", "cone"), ("public", "symmetric")}
"""The pairs that can connect without a relay."""
ROOT: Final = Path(__file__).parents[2]
CONTENT: Final = random.Random(1).randbytes(100_000).hex()
"""More than a public relay would carry over one connection."""
WORKFLOW: Final = """
on: push
jobs:
  there:
    runs-on: [self-hosted, far]
    steps:
      - uses: actions/checkout@v4
      - run: echo greetings from afar
      - {uses: actions/upload-artifact@v4, with: {name: built, path: content}}
      - run: exit 1
"""
HOSTING6, INTERNET6 = "2a0f:7:7::", "2a0f:7:8::"


class Internet:
    """A server for the relay, and one site of any kind for each other member."""

    def __init__(self, lab: Lab, stack: ExitStack, directory: Path) -> None:
        self._lab, self._stack, self._directory = lab, stack, directory
        self._hosting, self._access = lab.switch("hosting", "45.7.7.0/24"), lab.switch("access", "45.7.8.0/24")
        core = lab.router("core", outside=self._hosting, inside=self._access, nat="none")
        self._hosting.gateway = core.address
        core.run("sysctl", "-q", "-w", "net.ipv6.conf.all.forwarding=1")
        core.run("ip", "address", "add", f"{HOSTING6}1/64", "dev", "wan", "nodad")
        core.run("ip", "address", "add", f"{INTERNET6}1/64", "dev", "lan", "nodad")
        self.server = lab.machine("relay", self._hosting)
        _add_ipv6(self.server, HOSTING6)
        self.routers: dict[str, Machine] = {}

    def add(self, name: str, kind: str, **settings: object) -> DaemonProcess:
        """Return a daemon, not yet started, on a new network of the given kind."""
        env: dict[str, str] = {}
        if kind == "relay":
            machine = self.server
        elif kind == "public":
            machine = self._lab.machine(name, self._hosting)
        elif kind == "ipv6":
            machine = self._lab.machine(name, self._access)
            machine.run("ip", "-4", "address", "flush", "dev", "eth0")
            _add_ipv6(machine, INTERNET6)
            _filter(machine, "input", "meta l4proto tcp ct state new drop")
        else:
            machine = self._add_behind_router(name, kind, env)
        settings = {**SETTINGS, "local_discovery": False, **settings}
        daemon = DaemonProcess(self._directory / name, "", machine.prefix, settings=settings, env=env)
        self._stack.callback(daemon.kill)
        return daemon

    def _add_behind_router(self, name: str, kind: str, env: dict[str, str]) -> Machine:
        site = self._lab.switch(f"{name}s", f"192.168.{len(self.routers)}.0/24")
        nat = "symmetric" if kind == "symmetric" else "cone"
        router = self.routers[name] = self._lab.router(f"{name}-box", outside=self._access, inside=site, nat=nat)
        if kind == "port-443":
            _filter(router, "forward", 'iifname "lan" tcp dport != 443 drop')
        elif kind == "proxy":
            _filter(router, "forward", "drop")
            arguments = (connect_proxy.__file__, str(site.gateway), "3128", f"{self.server.address}:443")
            proxy = self._stack.enter_context(subprocess.Popen([*router.prefix, sys.executable, *arguments]))
            self._stack.callback(proxy.kill)
            env |= {"https_proxy": f"http://{connect_proxy.USER_INFO}@{site.gateway}:3128", "no_proxy": "localhost"}
        return self._lab.machine(name, site)


def _add_ipv6(machine: Machine, prefix: str) -> None:
    """Give a machine an address without a shared subnet, so that other members are on another network."""
    machine.run("ip", "address", "add", f"{prefix}{machine.address.packed[-1]}/128", "dev", "eth0", "nodad")
    machine.run("ip", "-6", "route", "add", "default", "via", f"{prefix}1", "dev", "eth0", "onlink")


def _filter(machine: Machine, hook: str, rule: str) -> None:
    machine.run("nft", f"table inet site {{ chain only {{ type filter hook {hook} priority 0; {rule}; }}; }}")


@pytest.fixture
def internet(tmp_path: Path) -> Generator[Internet]:
    require_lab()
    with Lab() as lab, ExitStack() as stack:
        yield Internet(lab, stack, tmp_path)


def found(daemon: DaemonProcess) -> DaemonProcess:
    init_coterie(daemon.data_dir, "scattered")
    daemon.start().wait_until_ready()
    return daemon


def invite(founder: DaemonProcess, daemon: DaemonProcess, *roles: str) -> DaemonProcess:
    token = founder.client.invite({"roles": list(roles), "uses": 1, "valid_s": 600.0})["token"]
    join(daemon.data_dir, token, daemon.data_dir.name, (), 2)
    return daemon.start()


def wait_for_fix(daemon: DaemonProcess, pattern: str) -> re.Match[str]:
    """Wait until the daemon suggests a fix that matches `pattern`."""

    def search() -> re.Match[str] | None:
        with suppress(UserError):  # the daemon is starting
            return re.search(pattern, "\n".join(item["fix"] for item in daemon.client.network()["verdict"]["troubles"]))
        return None

    match: re.Match[str] = until(search, bool, CONNECTED_S_MAX)
    return match


def restart(daemon: DaemonProcess, **settings: object) -> None:
    daemon.stop()
    daemon.settings = {**daemon.settings, **settings}
    daemon.start().wait_until_ready()


def use_job_afar(daemon: DaemonProcess, tree: Path) -> None:
    """Run a job on the `far` member, and check its source tree, shell, log and artifact from `daemon`."""
    tree.mkdir()
    (tree / "ci.yml").write_text(WORKFLOW)
    (tree / "content").write_text(CONTENT)
    run = daemon.run_command("submit", tree / "ci.yml", "--no-wait", "--pause-on-failure").stdout.strip()
    shell = daemon.run_command("shell", run, "--", "cat", "content")
    assert (shell.code, shell.stdout == CONTENT) == (0, True), shell.stderr
    daemon.run_command("shell", run, "--skip", "--no-copy")
    result = daemon.wait_until_finished(run, 60.0)
    assert (result["status"], result["jobs"][0]["attempt"]) == ("success", 1)
    assert "greetings from afar" in daemon.run_command("workflow", "logs", run).stdout
    download = daemon.run_command("download", run, "-o", tree / "out")
    assert [path.read_text() == CONTENT for path in (tree / "out").rglob("content")] == [True], download.stderr


@pytest.mark.parametrize(
    ("near_kind", "far_kind"),
    [
        pytest.param(*pair, marks=() if pair in QUICK_PAIRS else pytest.mark.nightly)
        for pair in combinations_with_replacement(KINDS, 2)
    ],
)
def test_members_work_together_with_a_relay(internet: Internet, tmp_path: Path, near_kind: str, far_kind: str) -> None:
    near = found(internet.add("near", near_kind))
    far = internet.add("far", far_kind, labels=["far"])
    if (near_kind, far_kind) not in DIRECT_PAIRS:
        wait_for_fix(
            invite(near, far, "work"), r"add a relay on port 443 \(.*\); after adding it, run `coterie down` here"
        )
        far.stop()
    relay = invite(near, internet.add("relay", "relay", **RELAY_SETTINGS), "observe")
    if near_kind != "public":
        restart(near, bootstrap=[wait_for_fix(relay, r"on the inviting machine, add (\S+) to the `bootstrap`")[1]])
    wait_until_all_connected(near, relay)
    until(near.client.members, lambda view: all(member["addresses"] for member in view["members"]), CONNECTED_S_MAX)
    wait_until_all_connected(near, relay, invite(near, far, "work"))
    use_job_afar(near, tmp_path / "app")
    (path,) = (path for path in near.client.network()["report"]["connections"]["paths"] if path["peer"] == peer_of(far))
    if near_kind != "public" and far_kind != "cone":
        assert (path["route"], path["relay"]) == ("relayed", peer_of(relay))
    print(f"{near_kind} and {far_kind}:", near.run_command("network", "status").stdout)
    assert "s3cret" not in "".join(log.read_text() for log in tmp_path.glob("*.log"))


def test_the_recipe_lets_the_service_bind_port_443() -> None:
    """Like the service, the process has no capabilities. A private network would hide the server's setting from it."""
    require_lab()
    require_tool("setpriv")
    unit = (ROOT / "systemd/coterie.service").read_text()
    assert not re.search("^(PrivateNetwork|NetworkNamespacePath|SocketBindDeny)=", unit, re.MULTILINE)
    (setting,) = re.findall(r"echo (net\.\S+) \| sudo tee", (ROOT / "docs/operation/network.md").read_text())
    bind = "import socket; socket.socket().bind(('0.0.0.0', 443))"
    command = ("setpriv", "--bounding-set=-all", "--inh-caps=-all", "--no-new-privs", sys.executable, "-c", bind)
    with Lab() as lab:
        server = lab.machine("relay", lab.switch("hosting", "45.7.7.0/24"))
        with pytest.raises(AssertionError, match="PermissionError"):
            server.run(*command)
        server.run("sysctl", "-q", "-w", setting)
        server.run(*command)


@pytest.mark.nightly
def test_joining_across_nats_succeeds_after_following_the_hints(internet: Internet) -> None:
    near = found(internet.add("near", "cone"))
    stuck = invite(near, internet.add("stuck", "cone"), "work")
    wait_for_fix(stuck, "^add a relay on port 443")
    stuck.run_command("status").assert_error(75, "only private addresses on another network")
    hint = wait_for_fix(near, r"forward TCP port (\d+) on the router to (\S+); then set `announce: \[(.*)]`")
    router = internet.routers["near"]
    rule = f'iifname "wan" tcp dport {hint[1]} dnat to {hint[2]}'
    router.run("nft", f"table ip nat {{ chain in {{ type nat hook prerouting priority dstnat; {rule}; }}; }}")
    restart(near, announce=hint[3].replace("PUBLIC_IP", str(router.address)).split(", "))
    wait_until_all_connected(near, invite(near, internet.add("far", "cone"), "work"))
