"""The firewall of the strict sandbox, which keeps a job away from this machine and the networks around it.

The rules are in the job's network namespace, where no step has CAP_NET_ADMIN or CAP_NET_RAW. They filter packets,
because a socket that is bound to a device can bypass routes. The network helper installs and updates them.
"""

import os
from collections.abc import Iterable
from ipaddress import IPv4Network, IPv6Network, collapse_addresses, ip_network

from coterie.sandbox.network.attached_networks import (
    Network,
    list_attached_networks,
    subscribe_to_changes,
    wait_for_change,
)
from coterie.sandbox.network.job_rules import JobRules
from coterie.sandbox.network.network_config import NAME_SERVER, Destination

DNS_PORT = 53
_NOT_PUBLIC = (
    *("0.0.0.0/8", "10.0.0.0/8", "100.64.0.0/10", "127.0.0.0/8", "169.254.0.0/16", "172.16.0.0/12", "192.0.0.0/24"),
    *("192.168.0.0/16", "224.0.0.0/3"),
    "168.63.129.16/32",  # Azure's host agent
    *("::/3", "4000::/2", "8000::/1"),  # everything except global unicast, so also IPv4-mapped addresses
    "2002::/16",  # 6to4 addresses embed any IPv4 address
)


class Firewall:
    """The firewall of one job."""

    def __init__(self, rules: JobRules, reachable: Iterable[Destination]) -> None:
        self._rules = rules
        self._reachable = tuple(reachable)
        self._changes = subscribe_to_changes()
        self._attached: frozenset[Network] | None = None

    def update(self) -> None:
        """Replace the rules atomically if the machine's networks have changed. Raise OSError on failure."""
        attached = list_attached_networks()
        if attached != self._attached:
            self._rules.apply(build_rules(attached, self._reachable))
            self._attached = attached

    def follow_changes(self) -> None:
        """Update the rules whenever the machine joins a network. On failure, exit, which disconnects the job."""
        try:
            while True:
                wait_for_change(self._changes)
                self.update()
        finally:
            os._exit(1)


def build_rules(attached: Iterable[Network], reachable: Iterable[Destination]) -> str:
    """Return the nft commands that block the `attached` and all non-public networks, except for `reachable`."""
    blocked = [*attached, *map(ip_network, _NOT_PUBLIC)]
    ipv4 = collapse_addresses(network for network in blocked if isinstance(network, IPv4Network))
    ipv6 = collapse_addresses(network for network in blocked if isinstance(network, IPv6Network))
    rules = (
        'oifname "lo" accept',
        "icmpv6 type { nd-router-solicit, nd-neighbor-solicit, nd-neighbor-advert } accept",
        *(_build_exception(ip_network(network), port) for network, port in ((NAME_SERVER, DNS_PORT), *reachable)),
        f"ip daddr {{ {', '.join(map(str, ipv4))} }} goto refuse",
        f"ip6 daddr {{ {', '.join(map(str, ipv6))} }} goto refuse",
    )
    commands = (
        "add table inet coterie",
        "add chain inet coterie refuse",
        "add chain inet coterie output { type filter hook output priority 0; }",
        "flush table inet coterie",
        "add rule inet coterie refuse meta l4proto tcp reject with tcp reset",
        "add rule inet coterie refuse reject",
        *(f"add rule inet coterie output {rule}" for rule in rules),
    )
    return "; ".join(commands)


def _build_exception(network: Network, port: int) -> str:
    ports = f" meta l4proto {{ tcp, udp }} th dport {port}" if port else ""
    return f"{'ip' if isinstance(network, IPv4Network) else 'ip6'} daddr {network}{ports} accept"
