"""Explains why there is no path to a member, and names one change that would create one, and on which machine."""

import errno
import os
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Final

from coterie.formats.humanize import format_names
from coterie.formats.multiaddrs import format_endpoint
from coterie.node.network.addresses import (
    CIRCUIT,
    extract_relay_id,
    is_loopback,
    is_on_web_port,
    is_public,
    split_multiaddr,
)
from coterie.node.network.http_proxy import UPSTREAM_FAILURE
from coterie.node.network.report import DialReport, UnreachedReport

RELAY_HINT: Final = 'add a relay on port 443 (see "Run a relay" in docs/operation/network.md)'
ADDRESSES_SHOWN_MAX: Final = 3
_PROXY_HINT: Final = "set HTTPS_PROXY for this daemon, and keep that address out of NO_PROXY"
_REJOIN_HINT: Final = "run `coterie down` here, and join with a new invitation"
_ASK_THERE_HINT: Final = "run `coterie network status` there"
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
    member relays for it. `is_joining` is true until it has been admitted. It `may_have_moved` if its address
    comes from `announce`, and no connected member shows that the address still works.
    """

    addresses: tuple[str, ...] = ()
    has_relay: bool = False
    is_joining: bool = False
    may_have_moved: bool = False


def find_missing_relays(unreached: Sequence[UnreachedReport]) -> set[str]:
    """Return the unreached members that relay for another one, or that listen on port 443 as a relay does."""
    used = {extract_relay_id(dial.address) for entry in unreached for dial in entry.dials if CIRCUIT in dial.address}
    return {
        entry.peer
        for entry in unreached
        if entry.peer in used or any(is_on_web_port(dial.address) for dial in entry.dials)
    }


def depends_on_relays(unreached: UnreachedReport, relays: Collection[str]) -> bool:
    """Return whether a member is on another network, and can be dialed only through one of `relays`."""
    dials = unreached.dials
    if unreached.peer in relays or any(dial.is_local and CIRCUIT not in dial.address for dial in dials):
        return False
    if any(CIRCUIT in dial.address and extract_relay_id(dial.address) in relays for dial in dials):
        return True
    return not any(is_public(dial.address) and CIRCUIT not in dial.address for dial in dials)


def diagnose_missing_relay(members: Sequence[Member], relay: Member, vantage: Vantage) -> Trouble:
    """Explain the missing paths to `members`, which may well be running."""
    names = format_names([member.name for member in members])
    fix = f"restore the path to {relay.name}; if it is gone for good, {_format_relay_hint(vantage)}"
    return Trouble(f"No path to {names} without a relay.", fix)


def _format_relay_hint(vantage: Vantage) -> str:
    return f"{RELAY_HINT}; after adding it, {_REJOIN_HINT}" if vantage.is_joining else RELAY_HINT


def _format_moved_hint(vantage: Vantage) -> str:
    return f"if its address has changed, {_REJOIN_HINT if vantage.is_joining else _ASK_THERE_HINT}"


def diagnose_path(member: Member, unreached: UnreachedReport, vantage: Vantage) -> Trouble:
    """Explain the failed dials to `member`. A machine that is off looks like one behind a firewall."""
    name = member.name
    direct = [dial for dial in unreached.dials if CIRCUIT not in dial.address]
    local = [dial for dial in direct if dial.is_local]
    public = [dial for dial in direct if is_public(dial.address) and not dial.is_local]
    refused = [dial for dial in local + public if dial.error == _REFUSED and not member.is_alive]
    if not refused and vantage.has_relay and not member.is_alive:
        fix = f"start {name}; if it is running, {_ASK_THERE_HINT}"
        return Trouble(f"No response from {name}, directly or through the relay.", fix)
    remote_cause, remote_fix = _find_remote_cause(name, direct, public, vantage)
    remote_fix = _format_dial_back_hint(name, direct, vantage) or remote_fix
    if refused:
        cause = f"nothing listens at {_format_dials(refused)}"
        fix = f"run `coterie up` on {name}; if it is running, {_format_firewall_hint(name, refused[0])}"
    else:
        cause, fix = _describe_failure(name, local) if local else (remote_cause, remote_fix)
        fix = fix if member.is_alive or vantage.is_joining else f"start {name}; if it is running: {fix}"
    if any(dial in public for dial in refused):
        fix += f"; {_format_moved_hint(vantage)}"
    elif local and not any(is_public(dial.address) or is_loopback(dial.address) for dial in local):
        # Many networks use the same private range, so the dials may have gone to an unrelated device.
        cause += f", and {remote_cause}" if public else ""
        fix = _append_remote_fix(fix, _ASK_THERE_HINT if vantage.has_relay else remote_fix)
    return Trouble(f"No response from {name}: {cause}.", fix)


def _append_remote_fix(fix: str, remote_fix: str) -> str:
    """Add the steps for a member on another network, without repeating the last step of `fix`."""
    first, separator, rest = remote_fix.partition("; ")
    return fix + separator + rest if fix.endswith(first) else f"{fix}; if it is on another network, {remote_fix}"


def _format_dial_back_hint(name: str, direct: list[DialReport], vantage: Vantage) -> str | None:
    """Say how to make the member dial this machine, or return None if it cannot."""
    versions = {dial.address.startswith("/ip6/") for dial in direct} or {False}
    usable = [text for text in vantage.addresses if text.startswith("/dns") or text.startswith("/ip6/") in versions]
    if not usable:
        return None
    hint = f"on {name}, add {usable[0]} to the `bootstrap` setting and run `coterie restart`"
    return f"{hint}; if that address is outdated, first update `announce` here" if vantage.may_have_moved else hint


def _find_remote_cause(
    name: str, direct: list[DialReport], public: list[DialReport], vantage: Vantage
) -> tuple[str, str]:
    """Return why a member on another network does not respond, and the fix if it cannot dial this machine either."""
    relay, moved = _format_relay_hint(vantage), _format_moved_hint(vantage)
    if not direct:
        return "no direct address of it is known", relay
    if not public:
        return f"it has only private addresses on another network ({_format_dials(direct)})", relay
    if proxied := [dial for dial in public if dial.is_proxied]:
        dial = min(proxied, key=lambda dial: (not dial.error, dial.error.endswith(UPSTREAM_FAILURE)))
        if not dial.error:
            return f"trying {_format_dials(proxied)} through the proxy", "run `coterie network status` again shortly"
        cause, fix = _describe_failure(name, [dial])
        if dial.error.endswith(UPSTREAM_FAILURE):
            return cause, f"{fix}; {moved}"
        fix = "check HTTPS_PROXY in this daemon's environment"
        return cause, fix if any(_get_port(dial) == "443" for dial in public) else f"{relay}; or {fix}"
    routed = [dial for dial in public if dial.error not in _NO_ROUTE]
    if not routed:
        fix = f"if this network has a proxy, {_PROXY_HINT}; otherwise, on a server with IPv4 and IPv6, {relay}"
        return f"this machine has no route to {_format_dials(public)}", fix
    cause, fix = _describe_failure(name, routed)
    restricted = _PROXY_HINT if _get_port(routed[0]) == "443" else relay
    return cause, f"{fix}; {moved}; if this network allows only web traffic, {restricted}"


def _describe_failure(name: str, dials: list[DialReport]) -> tuple[str, str]:
    """Return the result of the first dial, and the fix if a firewall blocks it."""
    dial = dials[0]
    cause = f"{_format_dials([dial])} failed: {dial.error}" if dial.error else f"trying {_format_dials(dials)}"
    return cause, _format_firewall_hint(name, dial)


def _format_firewall_hint(name: str, dial: DialReport) -> str:
    return f"allow TCP port {_get_port(dial)} in the firewall of {name}"


def _get_port(dial: DialReport) -> str:
    return "".join(split_multiaddr(dial.address)[3:4])


def _format_dials(dials: list[DialReport]) -> str:
    return ", ".join(list(dict.fromkeys(format_endpoint(dial.address) for dial in dials))[:ADDRESSES_SHOWN_MAX])
