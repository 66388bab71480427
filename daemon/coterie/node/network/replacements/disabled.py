"""Replaces py-libp2p's secio handshake and UPnP client, which it imports but the adapter never enables."""

from typing import Final

ID: Final = "/secio/1.0.0"


class _DisabledFeature:
    def __init__(self, *_arguments: object) -> None:
        raise RuntimeError("py-libp2p's secio and UPnP are disabled: pass `sec_opt`, and do not set `enable_upnp`")


Transport = UpnpManager = _DisabledFeature
