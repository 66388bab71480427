"""Derives a verdict from the network report: whether and how this peer is reachable, and how to fix any problems."""

from collections.abc import Iterator
from dataclasses import dataclass
from ipaddress import IPv4Address
from typing import Literal

from coterie.network.addresses import extract_ip, is_global, is_loopback, split_multiaddr
from coterie.network.own_addresses import OwnAddress
from coterie.network.report import MappingReport, NetworkReport

Reach = Literal["anywhere", "likely", "relayed", "nearby", "nobody"]
"""Who can connect to this peer.

`anywhere`: any peer. `likely`: probably any peer, but unconfirmed. `relayed`: any peer, through a relay. `nearby`:
machines on the local network. `nobody`: no other machine.
"""


@dataclass(frozen=True, slots=True)
class Trouble:
    """A human-readable problem and its fix."""

    what: str
    fix: str


@dataclass(frozen=True, slots=True)
class Verdict:
    """The reachability of this peer. `how` explains `reach` in words."""

    reach: Reach
    how: str
    troubles: tuple[Trouble, ...]


def build_verdict(report: NetworkReport, others: int) -> Verdict:
    """Build the verdict. `others` is the number of members other than this peer."""
    reach = classify_reach(report)
    return Verdict(
        reach,
        _describe_reach(reach, report),
        (*_find_reach_problems(reach, report), *_find_membership_problems(report, others)),
    )


def classify_reach(report: NetworkReport) -> Reach:
    """Classify this peer's reachability. Dial-back results take precedence over the address types."""
    reachable = report.nat.reachable if report.nat else "unknown"
    if reachable == "yes":
        return "anywhere"
    if reachable == "unknown" and _find_public_address(report):
        return "likely"
    if report.relay and report.relay.relays:
        return "relayed"
    return "nobody" if all(is_loopback(entry.address) for entry in report.addresses) else "nearby"


def _find_public_address(report: NetworkReport) -> OwnAddress | None:
    """Return the best direct address that is globally routable."""
    for entry in report.addresses:
        ip = extract_ip(entry.address)
        if entry.source != "relayed" and (ip is None or is_global(ip)):  # Only the user configures DNS names.
            return entry
    return None


def _describe_reach(reach: Reach, report: NetworkReport) -> str:
    match reach:
        case "anywhere":
            return f"reachable from anywhere: {_describe_public_route(report)}"
        case "likely":
            return f"probably reachable from anywhere: {_describe_public_route(report)}"
        case "relayed":
            return "reachable through relays"
        case "nearby":
            return "reachable only from the local network"
        case "nobody":
            return "reachable only from this machine"


def _describe_public_route(report: NetworkReport) -> str:
    public = _find_public_address(report)
    match public.source if public else "observed":
        case "configured":
            return "at the address set in `announce`"
        case "mapped":
            return "the router forwards a port to this machine"
        case "listened":
            return "this machine has a public address"
        case "observed" | "relayed":
            return "at the address observed by other peers"


def _find_reach_problems(reach: Reach, report: NetworkReport) -> Iterator[Trouble]:
    if reach == "nobody":
        yield Trouble("No other machine can reach the listen address.", "set `listen` to /ip4/0.0.0.0/tcp/7411")
    elif reach in ("relayed", "nearby") and not _is_mapping_pending(report.mapping):
        yield _diagnose_unreachable(report)


def _is_mapping_pending(mapping: MappingReport | None) -> bool:
    return mapping is not None and mapping.gateway is not None and not mapping.external and not mapping.reason


def _diagnose_unreachable(report: NetworkReport) -> Trouble:
    """Explain why external peers cannot connect directly, and how to fix it."""
    mapping = report.mapping
    if any(entry.source == "configured" for entry in report.addresses):
        return Trouble(
            "The address set in `announce` is unreachable.",
            "check that the router forwards the port to this machine and that no firewall blocks it",
        )
    public = _find_public_address(report)
    if public and public.source == "listened":
        return Trouble(
            "This machine has a public address, but inbound connections fail.", _format_firewall_hint(report)
        )
    if mapping is None:
        return Trouble(
            "The router blocks inbound connections.", f"{_format_forwarding_hint(report)}, or set `port_mapping: true`"
        )
    if mapping.gateway is None:
        return Trouble(
            "This machine has no default gateway, so external peers cannot connect.", "check the output of `ip route`"
        )
    if mapping.external is not None:
        return _diagnose_mapping(report, mapping.external)
    return Trouble(
        f"The router {mapping.gateway} blocks inbound connections, and port mapping failed.",
        f"{_format_forwarding_hint(report)}, or enable UPnP",
    )


def _diagnose_mapping(report: NetworkReport, external: str) -> Trouble:
    host = external.rpartition(":")[0]
    public_ip = report.public_ip.ipv4 if report.public_ip else None
    if not is_global(IPv4Address(host)) or public_ip not in (None, host):
        return Trouble(
            f"The router forwards {external}, but it is behind another NAT.",
            "forward the port on the outer router too, or ask your ISP for a public address",
        )
    return Trouble(f"The router forwards {external}, but inbound connections fail.", _format_firewall_hint(report))


def _format_firewall_hint(report: NetworkReport) -> str:
    return f"allow TCP port {_get_listen_port(report)} in this machine's firewall"


def _format_forwarding_hint(report: NetworkReport) -> str:
    local_ips = (extract_ip(entry.address) for entry in report.addresses if entry.source == "listened")
    host = next((ip for ip in local_ips if isinstance(ip, IPv4Address)), "this machine")
    return f"forward TCP port {_get_listen_port(report)} on the router to {host}"


def _get_listen_port(report: NetworkReport) -> str:
    """Return the listening port."""
    return next((split_multiaddr(entry.address)[3] for entry in report.addresses if entry.source == "listened"), "7411")


def _find_membership_problems(report: NetworkReport, others: int) -> Iterator[Trouble]:
    if report.connections.other_keys and not report.connections.members:
        yield Trouble(
            "Other peers have a different private network key, or none.",
            "install the same swarm.key on all members and restart them",
        )
    elif others and not report.connections.members:
        yield Trouble("No other member is connected.", "run `coterie bootstrap history` to see the failed attempts")
