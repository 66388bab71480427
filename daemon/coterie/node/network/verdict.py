"""Derives a verdict from the network report: whether and how this peer is reachable, and how to fix any problems."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address
from typing import Final, Literal

from coterie.formats.humanize import format_names
from coterie.node.network.addresses import extract_ip, is_global, is_loopback, is_public, split_multiaddr
from coterie.node.network.own_addresses import OwnAddress
from coterie.node.network.path_advice import (
    RELAY_HINT,
    Member,
    Vantage,
    depends_on_relays,
    diagnose_missing_relay,
    diagnose_path,
    find_missing_relays,
)
from coterie.node.network.path_advice import Trouble as Trouble
from coterie.node.network.report import MappingReport, NetworkReport

Reach = Literal["anywhere", "likely", "relayed", "nearby", "nobody"]
"""Who can connect to this peer.

`anywhere`: any peer. `likely`: probably any peer, but unconfirmed. `relayed`: any peer, through a relay. `nearby`:
machines on the local network. `nobody`: no other machine.
"""

PATHS_EXPLAINED_MAX: Final = 3


@dataclass(frozen=True, slots=True)
class Verdict:
    """The reachability of this peer. `how` explains `reach` in words."""

    reach: Reach
    how: str
    troubles: tuple[Trouble, ...]


def build_verdict(
    report: NetworkReport, others: Sequence[Member], local_peer: str, *, is_joining: bool = False
) -> Verdict:
    """Build the verdict. `others` are the members other than this peer, whose ID is `local_peer`."""
    reach = classify_reach(report)
    paths = diagnose_paths(report, others, local_peer, is_joining=is_joining)
    # A peer that is joining, or that has lost its relay, needs only outbound connections.
    has_lost_relay = reach == "nearby" and bool(find_missing_relays(report.connections.unreached))
    is_loopback_enough = reach == "nobody" and bool(report.connections.members)  # as in a testnet
    own = () if is_joining or has_lost_relay or is_loopback_enough else _find_reach_problems(reach, report)
    troubles = (*own, *_find_membership_problems(report, others, paths), *find_limited_relays(report, others))
    return Verdict(reach, _describe_reach(reach, report), troubles)


def diagnose_paths(
    report: NetworkReport, others: Sequence[Member], local_peer: str, *, is_joining: bool = False
) -> tuple[Trouble, ...]:
    """Explain the missing paths to the first few unreached members, starting with relays and running members."""
    public = _list_public_addresses(report) if classify_reach(report) in ("anywhere", "likely") else ()
    relays = report.relay.relays if report.relay else ()
    vantage = Vantage(
        tuple(f"{entry.address}/p2p/{local_peer}" for entry in public),
        any(member.peer in relays for member in others),
        is_joining,
        not is_joining and not report.connections.members and any(entry.source == "configured" for entry in public),
    )
    unreached = {entry.peer: entry for entry in report.connections.unreached}
    missing = find_missing_relays(report.connections.unreached)
    members = [member for member in others if member.peer in unreached]
    members.sort(key=lambda member: (member.peer not in missing, not member.is_alive))
    needs_relay = not vantage.addresses and not vantage.has_relay and any(member.peer in missing for member in members)
    cut_off = [member for member in members if needs_relay and depends_on_relays(unreached[member.peer], missing)]
    explained = [member for member in members if member not in cut_off][:PATHS_EXPLAINED_MAX]
    troubles = tuple(diagnose_path(member, unreached[member.peer], vantage) for member in explained)
    return (*troubles, diagnose_missing_relay(cut_off, members[0], vantage)) if cut_off else troubles


def find_limited_relays(report: NetworkReport, others: Sequence[Member]) -> Iterator[Trouble]:
    """Warn about the members that are connected only through a public relay."""
    limited = {path.peer for path in report.connections.paths if path.route == "limited"}
    if names := [member.name for member in others if member.peer in limited]:
        yield Trouble(f"A public relay slows transfers and ends shells with {format_names(names)}.", RELAY_HINT)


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


def _list_public_addresses(report: NetworkReport) -> list[OwnAddress]:
    return [entry for entry in report.addresses if entry.source != "relayed" and is_public(entry.address)]


def _find_public_address(report: NetworkReport) -> OwnAddress | None:
    """Return the best direct address that is globally routable.

    Most homes have global IPv6 addresses behind a firewall, so these count only once a dial-back has succeeded.
    """
    public = _list_public_addresses(report)
    is_confirmed = report.nat is not None and report.nat.reachable == "yes"
    likely = [entry for entry in public if entry.source == "configured" or not entry.address.startswith("/ip6/")]
    return next(iter(likely or (public if is_confirmed else ())), None)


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
    if public and public.address.startswith("/ip6/"):
        return "but only over IPv6"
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
    elif reach == "relayed" and report.nat and report.nat.reachable == "unknown":
        return  # Nothing shows that the router is the obstacle. It may be a proxy.
    elif reach in ("relayed", "nearby") and not _is_mapping_pending(report.mapping):
        trouble = _diagnose_unreachable(report)
        yield trouble if reach == "relayed" else Trouble(trouble.what, f"{trouble.fix}; or {RELAY_HINT}")


def _is_mapping_pending(mapping: MappingReport | None) -> bool:
    return mapping is not None and mapping.gateway is not None and not mapping.external and not mapping.reason


def _diagnose_unreachable(report: NetworkReport) -> Trouble:
    """Explain why external peers cannot connect directly, and how to fix it."""
    mapping = report.mapping
    if any(entry.source == "configured" for entry in report.addresses):
        return Trouble(
            "The address set in `announce` is unreachable.",
            "check that the address is current; "
            "then check that the router forwards the port to this machine and that no firewall blocks it",
        )
    public = _find_public_address(report)
    if public and public.source == "listened":
        return Trouble(
            "This machine has a public address, but inbound connections fail.", _format_firewall_hint(report)
        )
    if _has_only_ipv6(report):
        return Trouble(
            "This machine has only IPv6, and no peer has confirmed that it accepts inbound connections.",
            f"allow TCP port {_get_listen_port(report)} in the firewalls of this machine and its router",
        )
    if mapping is None:
        return Trouble(
            "The router blocks inbound connections.", f"{_format_forwarding_hint(report)}; or set `port_mapping: true`"
        )
    if mapping.gateway is None:
        return Trouble(
            "This machine has no default gateway, so external machines cannot connect.",
            "check the output of `ip route`",
        )
    if mapping.external is not None:
        return _diagnose_mapping(report, mapping.external)
    return Trouble(
        f"The router {mapping.gateway} blocks inbound connections, and port mapping failed.",
        f"{_format_forwarding_hint(report)}; or enable UPnP",
    )


def _has_only_ipv6(report: NetworkReport) -> bool:
    """Return whether there is no IPv4 port to forward. A container bridge has an IPv4 address, but no gateway."""
    own = [entry.address for entry in report.addresses if entry.source == "listened" and not is_loopback(entry.address)]
    has_gateway = report.mapping is None or report.mapping.gateway is not None
    has_ipv4 = has_gateway and any(address.startswith("/ip4/") for address in own)
    return not has_ipv4 and any(address.startswith("/ip6/") and is_public(address) for address in own)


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
    port = _get_listen_port(report)
    hint = f"forward TCP port {port} on the router to {host}"
    has_peers = report.connections.members or report.connections.strangers or (report.dht and report.dht.peers)
    if has_peers and report.nat and any(not endpoint.startswith("[") for endpoint in report.nat.observed):
        return hint  # Other peers see the router's address, and will find the forwarded port.
    public_ip = (report.public_ip.ipv4 if report.public_ip else None) or "PUBLIC_IP"
    local = f", /ip4/{host}/tcp/{port}" if isinstance(host, IPv4Address) else ""
    announce = f"announce: [/ip4/{public_ip}/tcp/{port}{local}]"
    return f"{hint}; then set `{announce}`; then run `coterie restart`, and replace unused invitations"


def _get_listen_port(report: NetworkReport) -> str:
    """Return the listening port."""
    return next((split_multiaddr(entry.address)[3] for entry in report.addresses if entry.source == "listened"), "7411")


def _find_membership_problems(
    report: NetworkReport, others: Sequence[Member], paths: Sequence[Trouble]
) -> Iterator[Trouble]:
    if report.connections.other_keys and not report.connections.members:
        yield Trouble(
            "Other machines have a different private network key, or none.",
            "install the same swarm.key on all machines and restart them",
        )
    elif paths:
        yield from paths
    elif others and not report.connections.members:
        yield Trouble("No other machine is connected.", "run `coterie bootstrap history` to see the failed attempts")
