"""`coterie network` and `coterie bootstrap`: reachability and peer discovery."""

from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

import click

from coterie.cli.lazy import CommandGroup
from coterie.cli.options import daemon_options, get_client
from coterie.cli.render.formatting import format_age, format_count, format_duration, map_peer_names, shorten_peer_id
from coterie.cli.render.output import colorize, print_json, print_message, print_table, print_text, wrap_to_terminal
from coterie.client.calls.client import Client
from coterie.formats.documents import (
    BootstrapReportDocument,
    DhtReportDocument,
    MappingReportDocument,
    NatReportDocument,
    NetworkDocument,
    NetworkReportDocument,
    OwnAddressDocument,
    PathReportDocument,
    PublicIpReportDocument,
    TriesDocument,
    TryDocument,
)
from coterie.formats.humanize import format_binary_size
from coterie.formats.multiaddrs import format_endpoint
from coterie_protocols.errors import TryLater, UserError

REACH_COLORS: Final = {"anywhere": "green", "likely": "green", "relayed": "yellow", "nearby": "yellow", "nobody": "red"}
ADDRESS_SOURCES: Final = {
    "configured": "set in `announce`",
    "mapped": "forwarded by the router",
    "observed": "observed by several peers",
    "listened": "local interface",
    "relayed": "relay",
}
NAT_DESCRIPTIONS: Final = {
    "unknown": "",
    "open": "",
    "cone": "cone NAT: hole punching is possible",
    "symmetric": "symmetric NAT: cannot connect directly to another symmetric NAT",
}
"""The description of each NAT type."""
ADDRESSES_SHOWN_MAX: Final = 8
MEMBERS_SHOWN_MAX: Final = 20

Line = tuple[str, str]
"""A heading and its text. The heading is empty on continuation lines."""
EXIT_NO_PEERS: Final = 1
OUTCOME_COLORS: Final = {"connected": "green", "failed": "red", "timeout": "yellow"}


@click.group("network", cls=CommandGroup)
def network() -> None:
    """Show whether other machines can reach this one."""


@network.command("status", epilog="Example:  coterie network status --json | jq -r .verdict.reach")
@daemon_options
def status(socket: Path | None, as_json: bool) -> None:
    """Show whether other machines can reach this one, the path to each, and how to fix problems."""
    client = get_client(socket)
    document = client.network(recheck=True)
    if as_json:
        print_json(document)
    else:
        _print_network(document, {} if document["is_joining"] else map_peer_names(client.members()))


def _print_network(document: NetworkDocument, names: Mapping[str, str]) -> None:
    verdict, report = document["verdict"], document["report"]
    summary = verdict["how"][0].upper() + verdict["how"][1:]
    print_text(f"{colorize('●', REACH_COLORS[verdict['reach']])} {wrap_to_terminal(summary, 2)}")
    lines = [
        *_format_addresses(report["addresses"], names),
        *_format_router(report["mapping"], report["nat"], report["public_ip"]),
        *_format_members(report, document["others"], names, is_joining=document["is_joining"]),
        *_format_discovery(report["bootstrap"], report["dht"]),
    ]
    width = max(len(heading) for heading, _ in lines)
    for heading, text in lines:
        print_text(f"  {colorize(heading.ljust(width), 'dim')}  {wrap_to_terminal(text, width + 4)}")
    for problem in verdict["troubles"]:
        print_text(f"{colorize('!', 'yellow')} {wrap_to_terminal(problem['what'], 2)}")
        clauses = (wrap_to_terminal(clause, 7) for clause in problem["fix"].split("; "))
        print_text(f"  {colorize('fix:', 'cyan')} " + ";\n       ".join(clauses))


def _format_addresses(addresses: Sequence[OwnAddressDocument], names: Mapping[str, str]) -> Iterator[Line]:
    distinct = {format_address(entry["address"], names): entry for entry in addresses}  # A relay may have several.
    formatted = list(distinct)[:ADDRESSES_SHOWN_MAX]
    width = max(map(len, formatted), default=0)
    for number, text in enumerate(formatted):
        address = distinct[text]
        detail = f", {address['detail']}" if address["source"] == "mapped" else ""
        yield "" if number else "addresses", f"{text.ljust(width)}  {ADDRESS_SOURCES[address['source']]}{detail}"
    if len(distinct) > len(formatted):
        yield "", f"and {len(distinct) - len(formatted)} more; use --json to see all"


def format_address(address: str, names: Mapping[str, str]) -> str:
    """Format a multiaddr as host and port (192.0.2.7:7411), or as the name of its relay."""
    parts = address.split("/")[1:]
    if "p2p-circuit" in parts and "p2p" in parts:
        relay = parts[parts.index("p2p") + 1]
        return f"via {names.get(relay) or shorten_peer_id(relay)}"
    return format_endpoint(address)


def _format_router(
    mapping: MappingReportDocument | None, nat: NatReportDocument | None, public_ip: PublicIpReportDocument | None
) -> Iterator[Line]:
    lines: list[str] = []
    if mapping and mapping["external"]:
        expiry = f"for {format_duration(mapping['ends_in_s'] or 0.0)} unless renewed"
        lines.append(f"{mapping['gateway']} forwards {mapping['external']}, {expiry}")
    elif mapping and mapping["gateway"]:
        state = "has no port mapping" if mapping["reason"] else "has a pending port mapping request"
        lines += [f"{mapping['gateway']} {state}", *filter(None, mapping["reason"].split("; "))]
    if nat and NAT_DESCRIPTIONS[nat["nat"]]:
        lines.append(NAT_DESCRIPTIONS[nat["nat"]])
    yield from zip(["router", *[""] * len(lines)], lines, strict=False)
    if public_ip:
        addresses = [address for address in (public_ip["ipv4"], public_ip["ipv6"]) if address]
        yield "public IP", ", ".join(addresses) or f"unknown: {public_ip['reason']}"


def _format_members(
    report: NetworkReportDocument, others: int, names: Mapping[str, str], *, is_joining: bool
) -> Iterator[Line]:
    connections = report["connections"]
    summary = f"{len(connections['members'])} of {others} connected" if others else "no other machines yet"
    yield "machines", f"{summary}; this machine is waiting to join" if is_joining else summary
    paths = {path["peer"]: _format_path(path, names) for path in connections["paths"]}
    paths |= {entry["peer"]: "no path" for entry in connections["unreached"]}
    rows = [(names.get(peer) or shorten_peer_id(peer), text) for peer, text in paths.items()][:MEMBERS_SHOWN_MAX]
    width = max((len(name) for name, _ in rows), default=0)
    yield from (("", f"{name.ljust(width)}  {text}") for name, text in sorted(rows))
    if len(paths) > len(rows):
        yield "", f"and {len(paths) - len(rows)} more; use --json to see all"
    if non_members := report["connections"]["strangers"]:
        yield "other peers", f"{format_count(non_members, 'peer')} of other networks, used to discover machines"
    if report["relay"] and report["relay"]["serving"]:
        yield "relaying", f"for {format_count(report['relay']['serving'], 'peer')}"


def _format_path(path: PathReportDocument, names: Mapping[str, str]) -> str:
    route = "through the proxy" if path["is_proxied"] else "direct"
    if relay := path["relay"]:
        route = f"relayed by {names.get(relay) or shorten_peer_id(relay)}{' (limited)' * (path['route'] == 'limited')}"
    rtt = "" if path["rtt_s"] is None else f", {path['rtt_s'] * 1000:.0f} ms"
    return (
        f"{route}{rtt}, {format_binary_size(path['received_bytes'])} in, {format_binary_size(path['sent_bytes'])} out"
    )


def _format_discovery(bootstrap: BootstrapReportDocument | None, dht: DhtReportDocument | None) -> Iterator[Line]:
    lines: list[str] = []
    if bootstrap and bootstrap["state"] == "running":
        lines.append("searching for peers")
    elif bootstrap and bootstrap["last"]:
        next_attempt = (
            "" if bootstrap["next_in_s"] is None else f"; next attempt in {format_duration(bootstrap['next_in_s'])}"
        )
        lines.append(f"{bootstrap['last']}{next_attempt}")
    if dht and dht["peers"]:
        announced = (
            "" if dht["provided_age_s"] is None else f", last announced {format_duration(dht['provided_age_s'])} ago"
        )
        lines.append(f"{format_count(dht['peers'], 'node')} in the public DHT{announced}")
    elif dht and bootstrap and bootstrap["last"]:
        lines.append("no IPFS node responds; list a machine or your own node in `bootstrap`")
    yield from zip(["discovery", *[""] * len(lines)], lines, strict=False)


@click.group("bootstrap", cls=CommandGroup)
def bootstrap() -> None:
    """Run peer discovery now, or show past attempts.

    The daemon runs discovery automatically at startup and whenever it has too few connections.
    """


@bootstrap.command("run", epilog="Example:  coterie bootstrap run")
@daemon_options
def run(socket: Path | None, as_json: bool) -> int:
    """Run peer discovery now and show each attempt.

    Exits with 1 if every attempt failed.
    """
    client = get_client(socket)
    if not as_json:
        print_message("searching for peers (up to 30 seconds) ...")
    document = client.bootstrap()
    attempts = document["tries"]
    reached = {attempt["peer"] for attempt in attempts if attempt["outcome"] == "connected"}
    if as_json:
        print_json(document)
    elif attempts:
        _print_attempts(get_client(socket), attempts)
        print_message(f"reached {format_count(len(reached), 'peer')}")
    else:
        print_message("no peers are missing, or no discovery method is available; see `coterie network status`")
    return EXIT_NO_PEERS if attempts and not reached else 0


@bootstrap.command("history", epilog="Example:  coterie bootstrap history --json | jq '.tries[-1]'")
@daemon_options
def history(socket: Path | None, as_json: bool) -> None:
    """Show past discovery attempts, oldest first, including those before the last restart."""
    document: TriesDocument = get_client(socket).get("/v1/bootstrap")
    if as_json:
        print_json(document)
    elif document["tries"]:
        _print_attempts(get_client(socket), document["tries"])
    else:
        print_message("no attempts yet: no peers were missing, or no discovery method is available")


def _print_attempts(client: Client, attempts: Sequence[TryDocument]) -> None:
    try:
        names = map_peer_names(client.members())
    except UserError as error:
        if error.exit_code != TryLater.exit_code:
            raise
        names = {}  # a machine that is still joining knows none
    rows = [_format_row(attempt, names) for attempt in attempts]
    print_table(["when", "method", "peer", "duration", "outcome", "address"], rows)


def _format_row(attempt: TryDocument, names: Mapping[str, str]) -> list[str]:
    outcome = colorize(attempt["outcome"], OUTCOME_COLORS.get(attempt["outcome"], "dim"))
    address, reason = (attempt["address"] or "").partition("/p2p/")[0], attempt["reason"]
    reason_has_host = (
        bool(address) and address.split("/")[2] in reason
    )  # the reason alone is enough, and fits the terminal
    return [
        format_age(attempt["at"]),
        attempt["method"],
        names.get(attempt["peer"] or "") or shorten_peer_id(attempt["peer"]),
        format_duration(attempt["duration_s"]),
        outcome,
        reason if reason_has_host else ": ".join(filter(None, [address, reason])),
    ]
