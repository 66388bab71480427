"""Tests for member discovery on a local network and through the DHT of a simulated internet."""

import time
from collections.abc import Generator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from coterie.app.init_and_join import init_coterie, join
from coterie_protocols.clock.genesis_and_join import LongToken, token_to_text
from coterie_protocols.membership.invitation import derive_invite_key, invitation_from_text_untrusted
from interop.kubo import kubo_node
from namespaces.lab import Lab, Machine, Switch, require_lab
from support.real_daemon import DaemonProcess, kill_on_exit, until

pytestmark = pytest.mark.daemons
LISTEN = "/ip4/0.0.0.0/tcp/7411"


@pytest.fixture
def lab() -> Generator[Lab]:
    """Yield an empty lab."""
    require_lab()
    with Lab() as network_lab:
        yield network_lab


def make_pair(
    directory: Path, machines: tuple[Machine, Machine], **settings: object
) -> tuple[DaemonProcess, DaemonProcess]:
    """Return two members on two machines. Neither knows a usable address of the other."""
    init_coterie(directory / "one", "pair")
    one, two = (
        DaemonProcess(directory / name, LISTEN, machine.prefix, settings={"port_mapping": False, **settings})
        for name, machine in zip(("one", "two"), machines, strict=True)
    )
    one.listen = "/ip4/127.0.0.1/tcp/0"  # Makes the address in the invitation unusable.
    with kill_on_exit(one):
        one.start().wait_until_ready()
        token = one.client.invite({"roles": ["work", "submit"], "uses": 1, "valid_s": 600.0})["token"]
        one.stop()
    join(directory / "two", token, "two", (), 2)
    one.listen = LISTEN
    return one, two


@contextmanager
def run_public_nodes(lab: Lab, internet: Switch, directory: Path, count: int) -> Generator[list[str]]:
    """Run `count` connected Kubo nodes that serve the DHT and act as relays, and yield their addresses."""
    config = {"Internal": {"Libp2pForceReachability": "public"}, "Swarm": {"RelayService": {"Enabled": True}}}
    with ExitStack() as stack:
        nodes = [
            stack.enter_context(
                kubo_node(
                    directory / f"kubo{number}",
                    swarm=["/ip4/0.0.0.0/tcp/4001"],
                    reaches=[str(internet.network)],
                    config=config,
                    wrapped_in=lab.machine(f"kubo{number}", internet).prefix,
                )
            )
            for number in range(count)
        ]
        addresses = [next(text for text in node.addresses if "/127." not in text) for node in nodes]
        for node in nodes[1:]:
            node.connect(addresses[0])
        yield addresses


def wait_until_joined(one: DaemonProcess, two: DaemonProcess, within_s: float) -> None:
    """Wait until both daemons are connected and know each other as members."""
    started_at = time.monotonic()
    for daemon in (one, two):
        until(daemon.client.status, lambda status: (status["members"], status["connected"]) == (2, 1), within_s)
    print("connected after", time.monotonic() - started_at)


def test_members_on_one_network_discover_each_other_without_configuration(lab: Lab, tmp_path: Path) -> None:
    home = lab.switch("home", "192.168.7.0/24")
    one, two = make_pair(tmp_path, (lab.machine("one", home), lab.machine("two", home)), public_network=False)
    with kill_on_exit(one, two):
        one.start().wait_until_ready()
        two.start().wait_until_ready()
        wait_until_joined(one, two, 30)


def test_joining_peers_discover_each_other_while_the_inviter_is_offline(lab: Lab, tmp_path: Path) -> None:
    """Neither peer knows about the other beforehand."""
    home = lab.switch("home", "192.168.7.0/24")
    membership = init_coterie(tmp_path / "founder", "three")
    with kill_on_exit(founder := DaemonProcess(tmp_path / "founder")):
        founder.start().wait_until_ready()
        short = founder.client.invite({"roles": ["work", "submit"], "uses": 2, "valid_s": 600.0})["token"]
    # Only a long token, which earlier releases wrote, admits a machine while no member is online.
    invitation = invitation_from_text_untrusted(short)
    seed = derive_invite_key(invitation.secret).seed
    token = token_to_text(LongToken(membership.events, invitation.certificate, seed, ()))
    joining_peers = [
        DaemonProcess(tmp_path / name, LISTEN, lab.machine(name, home).prefix, settings={"public_network": False})
        for name in ("two", "three")
    ]
    with kill_on_exit(*joining_peers):
        for joining_peer in joining_peers:
            join(joining_peer.data_dir, token, joining_peer.data_dir.name, (), 2)
            joining_peer.start().wait_until_ready()
        for joining_peer in joining_peers:
            until(joining_peer.client.status, lambda status: (status["members"], status["connected"]) == (3, 1), 30)


def test_members_discover_each_other_through_public_kubo_nodes(lab: Lab, tmp_path: Path) -> None:
    """45.0.0.0/8 is a global range, so the Kubo nodes use the public DHT. No traffic leaves the lab."""
    internet = lab.switch("internet", "45.7.7.0/24")
    with run_public_nodes(lab, internet, tmp_path, 3) as addresses:
        settings = {"local_discovery": False, "public_network": True, "ipfs_nodes": addresses[1:2]}
        one, two = make_pair(tmp_path, (lab.machine("one", internet), lab.machine("two", internet)), **settings)
        with kill_on_exit(one, two):
            one.start().wait_until_ready()
            two.start().wait_until_ready()
            wait_until_joined(one, two, 60)


def test_kubo_discovers_a_member_by_mdns(lab: Lab, tmp_path: Path) -> None:
    home = lab.switch("home", "192.168.7.0/24")
    kubo, machine = lab.machine("kubo", home), lab.machine("one", home)
    init_coterie(tmp_path / "one", "alone")
    config = {"Discovery": {"MDNS": {"Enabled": True}}}
    with (
        kubo_node(
            tmp_path / "kubo",
            swarm=["/ip4/0.0.0.0/tcp/4001"],
            reaches=["192.168.7.0/24"],
            config=config,
            wrapped_in=kubo.prefix,
        ) as node,
        kill_on_exit(
            one := DaemonProcess(tmp_path / "one", LISTEN, machine.prefix, settings={"public_network": False})
        ),
    ):
        peer = one.start().wait_until_ready()["peer"]
        until(node.peers, lambda peers: peer in peers, 30)


@pytest.mark.nightly
def test_members_behind_symmetric_nats_connect_through_public_nodes(lab: Lab, tmp_path: Path) -> None:
    """Neither member is dialable. One Kubo node relays, and another stores the provider record."""
    internet = lab.switch("internet", "45.7.7.0/24")
    homes = [lab.switch(name, f"192.168.{number}.0/24") for number, name in enumerate(("home", "office"), 11)]
    for home, name in zip(homes, ("box1", "box2"), strict=True):
        lab.router(name, outside=internet, inside=home, nat="symmetric")
    with run_public_nodes(lab, internet, tmp_path, 2) as addresses:
        settings = {"local_discovery": False, "public_network": True, "ipfs_nodes": addresses}
        one, two = make_pair(tmp_path, (lab.machine("one", homes[0]), lab.machine("two", homes[1])), **settings)
        with kill_on_exit(one, two):
            one.start().wait_until_ready()
            two.start().wait_until_ready()
            wait_until_joined(one, two, 120)
