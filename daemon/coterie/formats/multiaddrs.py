"""Formats libp2p addresses for people."""


def format_endpoint(address: str) -> str:
    """Format a direct multiaddr as host and port, followed by any further protocols: `192.0.2.7:7411 ws`."""
    parts = address.split("/")[1:]
    if len(parts) < 4:
        return address
    host = f"[{parts[1]}]" if parts[0] == "ip6" else parts[1]
    return " ".join([f"{host}:{parts[3]}", *parts[4:]])
