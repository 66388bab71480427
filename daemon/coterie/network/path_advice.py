"""Explains why there is no path to a member, and names one change that would create one, and on which machine."""

import errno
import os
from dataclasses import dataclass
from typing import Final

from coterie.formats.multiaddrs import format_endpoint
from coterie.network.addresses import CIRCUIT, is_public, split_multiaddr
from coterie.network.report import DialReport, UnreachedReport

RELAY_HINT: Final = 'add a relay on port 443 (see "Run a relay" in docs/network.md)'
ADDRESSES_SHOWN_MAX: Final = 3
_REFUSED: Final = os.strerror(errno.ECONNREFUSED)
_NO_ROUTE: Final = (os.strerror(errno.ENETUNREACH), os.strerror(errno.EADDRNOTAVAIL))


@dataclass(frozen=True, slots=True)
class Trouble:
    """A human-readable problem and its fix."""

    what: str
    fix: str


@dataclass(frozen=True, slots=True)
class Member:
    """Another member. It `is_alive` if its heartbeats arrive, possibly through other members."""

    peer: str
    name: str
    is_alive: bool = False


@dataclass(frozen=True, slots=True)
class Vantage:
    """This machine's position in the network.

    `addresses` are its public addresses with the peer ID, if others can probably dial it. `has_relay` is true if a
    member relays for it. `is_joining` is true until it has been admitted.
    """

    addresses: tuple[str, ...] = ()
    has_relay: bool = False
    is_joining: bool = False


def diagnose_path(member: Member, unreached: UnreachedReport, vantage: Vantage) -> Trouble:
    """Explain the failed dials to `member`. A machine that is off looks like one behind a firewall."""
    name = member.name
    direct = [dial for dial in unreached.dials if CIRCUIT not in dial.address]
    plausible = [dial for dial in direct if dial.is_local or is_public(dial.address)]
    refused = [dial for dial in plausible if dial.error == _REFUSED]
    if refused and not member.is_alive:
        fix = f"run `coterie up` on {name}; if it is running, allow TCP port {_get_port(refused[0])} in its firewall"
        return Trouble(f"No response from {name}: nothing listens at {_format_dials(refused)}.", fix)
    if vantage.has_relay and not member.is_alive:
        fix = f"start {name}; if it is running, run `coterie network status` there"
        return Trouble(f"No response from {name}, directly or through the relay.", fix)
    cause, fix = _find_cause(name, direct, plausible, vantage)
    versions = {dial.address.startswith("/ip6/") for dial in direct} or {False}
    usable = [text for text in vantage.addresses if text.startswith("/dns") or text.startswith("/ip6/") in versions]
    if usable and not any(dial.is_local for dial in plausible):
        fix = f"on {name}, add {usable[0]} to the `bootstrap` setting and run `coterie restart`"
    is_certain = member.is_alive or vantage.is_joining
    return Trouble(
        f"No response from {name}: {cause}.", fix if is_certain else f"start {name}; if it is running: {fix}"
    )


def _find_cause(name: str, direct: list[DialReport], plausible: list[DialReport], vantage: Vantage) -> tuple[str, str]:
    """Return why no address works, and the fix for two machines that both cannot be dialed."""
    relay = f"{RELAY_HINT}, then join with a new invitation" if vantage.is_joining else RELAY_HINT
    if not direct:
        return "no direct address of it is known", relay
    if not plausible:
        return f"it has only private addresses on another network ({_format_dials(direct)})", relay
    if proxied := next((dial for dial in plausible if dial.is_proxied), None):
        fix = "check HTTPS_PROXY in this daemon's environment"
        is_web_port = any(_get_port(dial) == "443" for dial in plausible)
        return f"{_format_dials([proxied])} failed: {proxied.error}", fix if is_web_port else f"{relay}, or {fix}"
    if all(dial.error in _NO_ROUTE for dial in plausible):
        fix = f"if this network has a proxy, set HTTPS_PROXY for this daemon; otherwise {relay}, with IPv4 and IPv6"
        return f"this machine has no route to {_format_dials(plausible)}", fix
    dial = min(plausible, key=lambda dial: (not dial.is_local, dial.error in _NO_ROUTE))
    cause = f"{_format_dials([dial])} failed: {dial.error}" if dial.error else f"trying {_format_dials(plausible)}"
    fix = f"allow TCP port {_get_port(dial)} in the firewall of {name}"
    if dial.is_local:
        return cause, f"{fix}; if it is on another network, {relay}"
    restricted = "set HTTPS_PROXY for this daemon" if _get_port(dial) == "443" else relay
    return cause, f"{fix}; if this network allows only web traffic, {restricted}"


def _get_port(dial: DialReport) -> str:
    return "".join(split_multiaddr(dial.address)[3:4])


def _format_dials(dials: list[DialReport]) -> str:
    return ", ".join(list(dict.fromkeys(format_endpoint(dial.address) for dial in dials))[:ADDRESSES_SHOWN_MAX])
