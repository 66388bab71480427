"""`coterie network` and `coterie bootstrap`: how this peer and others reach and find each other."""

from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

import click

from coterie.cli.lazy import CommandGroup
from coterie.cli.options import client_of, daemon_options
from coterie.cli.render.formatting import age, count, duration, peer_names, short_peer
from coterie.cli.render.output import folded, paint, print_json, print_table, say, show
from coterie.formats.documents import (
    BootstrapReportDocument,
    DhtReportDocument,
    MappingReportDocument,
    NatReportDocument,
    NetworkDocument,
    NetworkReportDocument,
    OwnAddressDocument,
    PublicIpReportDocument,
    TryDocument,
)

COLOURS: Final = {"anywhere": "green", "likely": "green", "relayed": "yellow", "nearby": "yellow", "nobody": "red"}
SOURCES: Final = {
    "configured": "as `announce` says",
    "mapped": "forwarded by the router",
    "observed": "where several others see it",
    "listened": "its own",
    "relayed": "a relay",
}
NATS: Final = {
    "unknown": "",
    "open": "",
    "cone": "lets direct connections be arranged from both sides",
    "symmetric": "hides ports: two such networks cannot connect directly",
}
"""Explains the types of a NAT to its owner."""
ADDRESSES_SHOWN_MAX: Final = 8
MEMBERS_SHOWN_MAX: Final = 5

Line = tuple[str, str]
"""A heading, empty where it is that of the line before, and a text."""
EXIT_NOBODY: Final = 1
OUTCOMES: Final = {"connected": "green", "failed": "red", "timeout": "yellow"}


@click.group("network", cls=CommandGroup)
def network() -> None:
    """Show whether other machines can reach this one."""


@network.command("status", epilog="Example:  coterie network status --json | jq -r .verdict.reach")
@daemon_options
def status(socket: Path | None, as_json: bool) -> None:
    """Show whether others can reach this peer, how, through whom, and what to do where they cannot."""
    client = client_of(socket)
    document = client.network()
    if as_json:
        print_json(document)
    else:
        _show(document, peer_names(client.members()))


def _show(document: NetworkDocument, names: Mapping[str, str]) -> None:
    verdict, report = document["verdict"], document["report"]
    how = verdict["how"][0].upper() + verdict["how"][1:]
    show(f"{paint('●', COLOURS[verdict['reach']])} {folded(how, 2)}")
    lines = [
        *_addresses(report["addresses"], names),
        *_router(report["mapping"], report["nat"], report["public_ip"]),
        *_members(report, document["others"], names),
        *_search(report["bootstrap"], report["dht"]),
    ]
    width = max(len(heading) for heading, _ in lines)
    for heading, text in lines:
        show(f"  {paint(heading.ljust(width), 'dim')}  {folded(text, width + 4)}")
    for trouble in verdict["troubles"]:
        show(f"{paint('!', 'yellow')} {folded(trouble['what'], 2)}")
        show(f"  {paint('fix:', 'cyan')} {folded(trouble['fix'], 7)}")


def _addresses(addresses: Sequence[OwnAddressDocument], names: Mapping[str, str]) -> Iterator[Line]:
    places = [place_of(each["address"], names) for each in addresses[:ADDRESSES_SHOWN_MAX]]
    width = max(map(len, places), default=0)
    for number, (each, place) in enumerate(zip(addresses, places, strict=False)):
        detail = f", {each['detail']}" if each["source"] == "mapped" else ""
        yield "" if number else "addresses", f"{place.ljust(width)}  {SOURCES[each['source']]}{detail}"
    if len(addresses) > len(places):
        yield "", f"and {len(addresses) - len(places)} more; --json has them all"


def place_of(address: str, names: Mapping[str, str]) -> str:
    """A multiaddr as people write it: 192.0.2.7:7411, or through whom it leads."""
    parts = address.split("/")[1:]
    if "p2p-circuit" in parts and "p2p" in parts:
        relay = parts[parts.index("p2p") + 1]
        return f"through {names.get(relay) or short_peer(relay)}"
    if len(parts) < 4:
        return address
    host = f"[{parts[1]}]" if parts[0] == "ip6" else parts[1]
    return " ".join([f"{host}:{parts[3]}", *parts[4:]])


def _router(
    mapping: MappingReportDocument | None, nat: NatReportDocument | None, public_ip: PublicIpReportDocument | None
) -> Iterator[Line]:
    told: list[str] = []
    if mapping and mapping["external"]:
        left = f"{duration(mapping['ends_in_s'] or 0.0)} more unless renewed"
        told.append(f"{mapping['gateway']} forwards {mapping['external']}, {left}")
    elif mapping and mapping["gateway"]:
        state = "forwards no port" if mapping["reason"] else "is being asked to forward a port"
        told += [f"{mapping['gateway']} {state}", *filter(None, mapping["reason"].split("; "))]
    if nat and NATS[nat["nat"]]:
        told.append(NATS[nat["nat"]])
    yield from zip(["router", *[""] * len(told)], told, strict=False)
    if public_ip:
        known = [address for address in (public_ip["ipv4"], public_ip["ipv6"]) if address]
        yield "public IP", ", ".join(known) or f"not known: {public_ip['reason']}"


def _members(report: NetworkReportDocument, others: int, names: Mapping[str, str]) -> Iterator[Line]:
    connected: Sequence[str] = report["connections"]["members"]
    relayed = set(report["relay"]["peers"]) if report["relay"] else set[str]()
    shown = [
        names.get(peer, short_peer(peer)) + (" (through a relay)" if peer in relayed else "")
        for peer in connected[:MEMBERS_SHOWN_MAX]
    ]
    if len(connected) > len(shown):
        shown.append(f"{len(connected) - len(shown)} more")
    told = f"{len(connected)} of {others} connected" if others else "no others yet"
    yield "members", ": ".join(filter(None, [told, ", ".join(shown)]))
    if strangers := report["connections"]["strangers"]:
        yield "strangers", f"{count(strangers, 'peer')} of other networks, to find members through them"
    if report["relay"] and report["relay"]["serving"]:
        yield "relaying", f"for {count(report['relay']['serving'], 'peer')}"


def _search(bootstrap: BootstrapReportDocument | None, dht: DhtReportDocument | None) -> Iterator[Line]:
    told: list[str] = []
    if bootstrap and bootstrap["state"] == "running":
        told.append("looking for peers now")
    elif bootstrap and bootstrap["last"]:
        following = "" if bootstrap["next_in_s"] is None else f"; again in {duration(bootstrap['next_in_s'])}"
        told.append(f"{bootstrap['last']}{following}")
    if dht and dht["peers"]:
        when = "" if dht["provided_age_s"] is None else f", told of this peer {duration(dht['provided_age_s'])} ago"
        told.append(f"{count(dht['peers'], 'node')} of the public directory (DHT){when}")
    yield from zip(["search", *[""] * len(told)], told, strict=False)


@click.group("bootstrap", cls=CommandGroup)
def bootstrap() -> None:
    """Look for other members now, or show earlier attempts.

    It looks by itself at the start, and whenever connections run low.
    """


@bootstrap.command("run", epilog="Example:  coterie bootstrap run")
@daemon_options
def run(socket: Path | None, as_json: bool) -> int:
    """Look for peers now, and show what was tried. Exits with 1 if nobody was reached."""
    client = client_of(socket)
    if not as_json:
        say("looking for peers, half a minute at most ...")
    document = client.bootstrap()
    tries = document["tries"]
    reached = {each["peer"] for each in tries if each["outcome"] == "connected"}
    if as_json:
        print_json(document)
    elif tries:
        _print(tries)
        say(f"reached {count(len(reached), 'peer')}")
    else:
        say("no peer is missing, or there is no way to look for one; see: coterie network status")
    return EXIT_NOBODY if tries and not reached else 0


@bootstrap.command("history", epilog="Example:  coterie bootstrap history --json | jq '.tries[-1]'")
@daemon_options
def history(socket: Path | None, as_json: bool) -> None:
    """Show what was tried, oldest first, also before the last restart."""
    document = client_of(socket).bootstrap_history()
    if as_json:
        print_json(document)
    elif document["tries"]:
        _print(document["tries"])
    else:
        say("nothing was tried yet: no peer was missing, or there is no way to look for them")


def _print(tries: Sequence[TryDocument]) -> None:
    print_table(["when", "method", "peer", "took", "outcome", "address"], [_row(each) for each in tries])


def _row(tried: TryDocument) -> list[str]:
    outcome = paint(tried["outcome"], OUTCOMES.get(tried["outcome"], "dim"))
    address, reason = (tried["address"] or "").partition("/p2p/")[0], tried["reason"]
    named = bool(address) and address.split("/")[2] in reason  # then the reason is enough, and fits into a terminal
    return [
        age(tried["at"]),
        tried["method"],
        short_peer(tried["peer"]),
        duration(tried["duration_s"]),
        outcome,
        reason if named else ": ".join(filter(None, [address, reason])),
    ]
