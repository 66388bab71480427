"""Keeps a job without a firewall from sending slirp4netns packets that it would deliver to the machine's localhost.

A socket that is bound to the job's interface ignores the routes of `lo`, and would use the gateway. With these routes
it looks for the address on the link instead, where no host has it. Unlike a firewall, they do not need nft.
"""

import os
import socket

from coterie.sandbox.network.netlink import add_link_route
from coterie.sandbox.network.network_config import INTERFACE

_IPV6_SWITCH = f"/proc/sys/net/ipv6/conf/{INTERFACE}/disable_ipv6"


def add_loopback_routes() -> None:
    """Add the routes to this process's network, whose interface must be up. Raise OSError on failure."""
    add_link_route(socket.AF_INET, "127.0.0.0", 8, INTERFACE)
    if os.path.exists(_IPV6_SWITCH):
        with open(_IPV6_SWITCH, "rb") as file:
            if not int(file.read()):
                add_link_route(socket.AF_INET6, "::1", 128, INTERFACE)
