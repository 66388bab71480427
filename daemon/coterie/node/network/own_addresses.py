"""This peer's advertised addresses, their sources, and the coterie aliases in use."""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Final, Literal, get_args

import trio

from coterie_protocols.effects import Aliases
from coterie_protocols.sync.messages import ADDRESSES_MAX

Source = Literal["configured", "mapped", "observed", "listened", "relayed"]
"""The origin of an address, in order of preference.

`configured`: set by the user. `mapped`: forwarded by a router. `observed`: reported by other peers. `listened`: bound
locally. `relayed`: reachable through a relay.
"""


ORDER: Final[tuple[Source, ...]] = get_args(Source)


@dataclass(frozen=True, slots=True)
class OwnAddress:
    """A multiaddr of this peer, without the /p2p suffix. `detail` is a description, such as "by UPnP"."""

    address: str
    source: Source
    detail: str = ""


class OwnAddresses:
    """This peer's addresses by source. Configured addresses replace all other direct addresses."""

    def __init__(self, listen_addresses: Callable[[], Sequence[str]], configured: Sequence[str]) -> None:
        """`listen_addresses` returns the currently bound addresses, with wildcards expanded."""
        self._listen_addresses = listen_addresses
        self._by_source: dict[Source, tuple[OwnAddress, ...]] = {}
        self.changed = trio.Event()
        """An event that is set when the addresses change, and then replaced with a new one."""
        self.put("configured", configured)

    def put(self, source: Source, addresses: Iterable[str], detail: str = "") -> None:
        """Replace all addresses from `source`."""
        entries = tuple(OwnAddress(address, source, detail) for address in dict.fromkeys(addresses))
        if entries != self._by_source.get(source, ()):
            self._by_source[source] = entries
            self.notify_changed()

    def notify_changed(self) -> None:
        """Notify waiters that the addresses may have changed."""
        self.changed.set()
        self.changed = trio.Event()

    def get_entries(self) -> tuple[OwnAddress, ...]:
        """Return up to `ADDRESSES_MAX` addresses.

        Relayed addresses have reserved slots, because they may be the only way to reach this peer.
        """
        relayed = self._by_source.get("relayed", ())[: ADDRESSES_MAX // 2]
        direct: dict[str, OwnAddress] = {}
        for source in ORDER:
            for entry in self._get_direct(source):
                direct.setdefault(entry.address, entry)
        return (*list(direct.values())[: ADDRESSES_MAX - len(relayed)], *relayed)

    def get_multiaddrs(self) -> tuple[str, ...]:
        return tuple(entry.address for entry in self.get_entries())

    def _get_direct(self, source: Source) -> Sequence[OwnAddress]:
        if source == "relayed" or (source in ("listened", "mapped", "observed") and self._by_source.get("configured")):
            return ()
        if source == "listened":
            return [OwnAddress(address, source) for address in self._listen_addresses()]
        return self._by_source.get(source, ())


class OwnAliases:
    """The aliases that this peer uses for publishing, subscribing and discovery. They may change at any time.

    See `coterie_protocols.membership.group_key` for how they are derived.
    """

    def __init__(self, initial: Aliases) -> None:
        self.current = initial
        self.changed = trio.Event()
        """An event that is set when the aliases change, and then replaced with a new one."""

    def use(self, aliases: Aliases) -> None:
        if aliases != self.current:
            self.current = aliases
            self.changed.set()
            self.changed = trio.Event()
