"""A UPnP client based on miniupnpc, for routers that support neither PCP nor NAT-PMP.

miniupnpc's calls block and cannot be cancelled, so each operation runs in a worker thread. After a timeout, the thread
is abandoned and its `UPnP` object is never reused.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from ipaddress import AddressValueError, IPv4Address
from random import Random
from typing import Final, TypeVar

import trio
from miniupnpc import UPnP

from coterie.node.network.reachability.port_mapping.gateways import PortMapping, PortMappingError
from coterie.node.network.report import MappingProtocol

DISCOVERY_MS: Final = 2000
"""How long to wait for gateways, which respond within a second (UPnP Device Architecture, 1.3.2)."""
OTHER_PORTS_TRIED: Final = 3
_OTHER_PORTS: Final = (20_000, 60_000)
_CONFLICT_ERRORS: Final = frozenset({"ConflictInMappingEntry", "ConflictWithOtherMechanisms"})
_ONLY_PERMANENT: Final = "OnlyPermanentLeasesSupported"
_GENERIC_ERRORS: Final = frozenset({"Invalid Args", "Action Failed"})
"""The generic errors 402 and 501, which some gateways return instead of the specific ones above."""

Result = TypeVar("Result")


@dataclass(slots=True)
class UpnpMapper:
    """A UPnP client for the first gateway that responds on the network of `local_host`, limited by `timeout_s`."""

    local_host: IPv4Address
    timeout_s: float
    rng: Random
    _gateway: UPnP | None = None

    @property
    def protocol(self) -> MappingProtocol:
        return "UPnP"

    async def add_mapping(self, port: int, suggested_port: int, lifetime_s: int) -> PortMapping:
        """See `Mapper`."""
        ports = (suggested_port, *(self.rng.randint(*_OTHER_PORTS) for _ in range(OTHER_PORTS_TRIED)))
        return await self._run_in_thread(lambda gateway: _map_first_free_port(gateway, port, ports, lifetime_s))

    async def remove_mapping(self, mapping: PortMapping) -> None:
        """See `Mapper`."""
        await self._run_in_thread(lambda gateway: gateway.deleteportmapping(mapping.external_port, "TCP"))

    async def _run_in_thread(self, operation: Callable[[UPnP], Result]) -> Result:
        cached, self._gateway = self._gateway, None  # The worker thread owns it until it returns.

        def run_operation() -> tuple[UPnP, Result]:
            gateway = cached or _discover_gateway(str(self.local_host))
            return gateway, operation(gateway)

        try:
            with trio.fail_after(self.timeout_s):
                self._gateway, result = await trio.to_thread.run_sync(run_operation, abandon_on_cancel=True)
        except trio.TooSlowError:
            raise PortMappingError("timed out") from None
        except Exception as error:  # miniupnpc raises plain Exception.
            if type(error) not in (Exception, UnicodeDecodeError):  # Some gateways cause a UnicodeDecodeError.
                raise
            raise PortMappingError(f"failed: the router returned {error}") from error
        return result


def _discover_gateway(local_host: str) -> UPnP:
    """Discover the gateway on the network of `local_host`. Raise PortMappingError if none responds."""
    gateway = UPnP(multicastif=local_host, discoverdelay=DISCOVERY_MS)
    if not gateway.discover():
        raise PortMappingError("timed out")
    gateway.selectigd()
    return gateway


def _map_first_free_port(gateway: UPnP, port: int, external_ports: Sequence[int], lifetime_s: int) -> PortMapping:
    """Map the first free port in `external_ports`. Raise PortMappingError on failure."""
    try:
        host = IPv4Address(gateway.externalipaddress())
    except AddressValueError:
        raise PortMappingError("failed: the router reports no external address") from None
    error_name = ""
    for external_port in external_ports:
        error_name = _try_add_mapping(gateway, port, external_port, lifetime_s)
        if error_name == _ONLY_PERMANENT or error_name in _GENERIC_ERRORS:
            # Request a permanent mapping instead. It is renewed and deleted like any other mapping.
            error_name = _try_add_mapping(gateway, port, external_port, 0)
        if not error_name:
            return PortMapping(port, host, external_port, lifetime_s)
        if error_name not in _CONFLICT_ERRORS | _GENERIC_ERRORS:
            break
    if error_name in _CONFLICT_ERRORS:
        raise PortMappingError("failed: the requested ports are already mapped to other machines")
    raise PortMappingError(f"failed: the router returned {error_name}")


def _try_add_mapping(gateway: UPnP, port: int, external_port: int, lease_s: int) -> str:
    """Add a mapping and return the gateway's error, or an empty string on success. A lease of 0 is permanent."""
    try:
        gateway.addportmapping(external_port, "TCP", gateway.lanaddr, port, "coterie", "", lease_s)
    except Exception as error:
        if type(error) is not Exception:  # The only class that miniupnpc raises.
            raise
        return str(error)
    return ""
