"""Members find each other on a local network, and through the DHT of a small internet with addresses that look real."""

import time
from collections.abc import Generator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from coterie.app.init_and_join import init_coterie, join
from interop.kubo import kubo_node
from namespaces.lab import Lab, Machine, Switch, require_lab
from support.real_daemon import DaemonProcess, kill_on_exit, until

pytestmark = pytest.mark.daemons
LISTEN = "/ip4/0.0.0.0/tcp/7411"


@pytest.fixture
def lab() -> Generator[Lab]:
    """Networks that are gone afterwards."""
    require_lab()
    with Lab() as made:
        yield made


def pair(folder: Path, machines: tuple[Machine, Machine], **settings: object) -> tuple[DaemonProcess, DaemonProcess]:
    """Two members on two machines, of which neither knows an address of the other."""
    init_coterie(folder / "one", "pair")
    one, two = (
        DaemonProcess(folder / name, LISTEN, machine.prefix, settings={"port_mapping": False, **settings})
        for name, machine in zip(("one", "two"), machines, strict=True)
    )
    one.listen = "/ip4/127.0.0.1/tcp/0"  # what the invitation says is of no use elsewhere
    with kill_on_exit(one):
        one.start().wait_until_ready()
        token = one.client.invite({"roles": ["work", "submit"], "uses": 1, "valid_s": 600.0})["token"]
        one.stop()
    join(folder / "two", token, "two", (), 2)
    one.listen = LISTEN
    return one, two


@contextmanager
def public_nodes(lab: Lab, internet: Switch, folder: Path, count: int) -> Generator[list[str]]:
    """The addresses of so many Kubo nodes that know each other, serve the DHT and relay."""
    config = {"Internal": {"Libp2pForceReachability": "public"}, "Swarm": {"RelayService": {"Enabled": True}}}
    with ExitStack() as stack:
        nodes = [
            stack.enter_context(
                kubo_node(
                    folder / f"kubo{number}",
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


def meet(one: DaemonProcess, two: DaemonProcess, within_s: float) -> None:
    """Waits until both know each other as members, and are connected."""
    began = time.monotonic()
    for daemon in (one, two):
        until(daemon.client.status, lambda status: (status["members"], status["connected"]) == (2, 1), within_s)
    print("met after", time.monotonic() - began)


def test_members_on_one_network_find_each_other_with_nothing_configured(lab: Lab, tmp_path: Path) -> None:
    home = lab.switch("home", "192.168.7.0/24")
    one, two = pair(tmp_path, (lab.machine("one", home), lab.machine("two", home)), public_network=False)
    with kill_on_exit(one, two):
        one.start().wait_until_ready()
        two.start().wait_until_ready()
        meet(one, two, 30)


def test_newcomers_get_acquainted_while_who_invited_them_is_away(lab: Lab, tmp_path: Path) -> None:
    """Neither has ever heard of the other."""
    home = lab.switch("home", "192.168.7.0/24")
    init_coterie(tmp_path / "founder", "three")
    with kill_on_exit(founder := DaemonProcess(tmp_path / "founder")):
        founder.start().wait_until_ready()
        invitation = {"roles": ["work", "submit"], "uses": 2, "valid_s": 600.0}
        token = founder.client.invite(invitation)["long_token"]  # with a short one, a member has to let them in first
    newcomers = [
        DaemonProcess(tmp_path / name, LISTEN, lab.machine(name, home).prefix, settings={"public_network": False})
        for name in ("two", "three")
    ]
    with kill_on_exit(*newcomers):
        for newcomer in newcomers:
            join(newcomer.data_dir, token, newcomer.data_dir.name, (), 2)
            newcomer.start().wait_until_ready()
        for newcomer in newcomers:
            until(newcomer.client.status, lambda status: (status["members"], status["connected"]) == (3, 1), 30)


def test_members_anywhere_find_each_other_through_public_kubo_nodes(lab: Lab, tmp_path: Path) -> None:
    """Addresses of the 45.0.0.0/8 are global ones, so these Kubo nodes speak the public DHT. Nothing leaves the lab."""
    internet = lab.switch("internet", "45.7.7.0/24")
    with public_nodes(lab, internet, tmp_path, 3) as addresses:
        settings = {"local_discovery": False, "public_network": True, "ipfs_nodes": addresses[1:2]}
        one, two = pair(tmp_path, (lab.machine("one", internet), lab.machine("two", internet)), **settings)
        with kill_on_exit(one, two):
            one.start().wait_until_ready()
            two.start().wait_until_ready()
            meet(one, two, 60)


def test_kubo_sees_a_member_as_any_node_of_the_local_network(lab: Lab, tmp_path: Path) -> None:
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
def test_members_behind_two_gateways_find_each_other_with_public_nodes_alone(lab: Lab, tmp_path: Path) -> None:
    """Nobody can dial either of them. A Kubo node relays, another keeps word of where."""
    internet = lab.switch("internet", "45.7.7.0/24")
    homes = [lab.switch(name, f"192.168.{number}.0/24") for number, name in enumerate(("home", "office"), 11)]
    for home, name in zip(homes, ("box1", "box2"), strict=True):
        lab.router(name, outside=internet, inside=home, nat="symmetric")
    with public_nodes(lab, internet, tmp_path, 2) as addresses:
        settings = {"local_discovery": False, "public_network": True, "ipfs_nodes": addresses}
        one, two = pair(tmp_path, (lab.machine("one", homes[0]), lab.machine("two", homes[1])), **settings)
        with kill_on_exit(one, two):
            one.start().wait_until_ready()
            two.start().wait_until_ready()
            meet(one, two, 120)
