"""Patches dnspython so that it can create a resolver without a name server and with any host name.

py-libp2p creates one resolver on import and one per host, so the patch must be applied before that import. Queries to a
resolver without name servers fail as if they were unanswered. Each dial creates a new resolver with the current name
servers.
"""

import socket
from contextlib import suppress
from types import SimpleNamespace
from typing import Any, cast

import dns.exception
import dns.resolver


def patch_dns_resolver() -> None:
    """Allow creating resolvers when /etc/resolv.conf is unreadable, invalid or lists no server."""
    resolver = cast("Any", dns.resolver.BaseResolver)
    read_file = resolver.read_resolv_conf

    def read_resolv_conf(self: dns.resolver.BaseResolver, file: object) -> None:
        with suppress(dns.exception.DNSException, ValueError):
            read_file(self, file)

    resolver.read_resolv_conf = read_resolv_conf
    # dnspython derives its domain from the host name. Linux allows 64 characters, but a DNS label only 63.
    socket_module = SimpleNamespace(**{**vars(socket), "gethostname": lambda: "localhost"})
    cast("Any", dns.resolver).socket = socket_module
