"""Formats libp2p addresses and peer IDs for people."""

PEER_CHARS = 8


def format_endpoint(address: str) -> str:
    """Format a direct multiaddr as host and port, followed by any further protocols: `192.0.2.7:7411 ws`."""
    parts = address.split("/")[1:]
    if len(parts) < 4:
        return address
    host = f"[{parts[1]}]" if parts[0] == "ip6" else parts[1]
    return " ".join([f"{host}:{parts[3]}", *parts[4:]])


def shorten_peer_id(peer: str | None) -> str:
    """Return the end of a peer ID, because all Ed25519 peer IDs share a prefix."""
    return f"…{peer[-PEER_CHARS:]}" if peer else ""
