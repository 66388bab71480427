"""Host names and IP addresses, as they appear in URLs and settings."""

from ipaddress import ip_address


def is_loopback_host(host: str | None) -> bool:
    """Return whether `host` is `localhost` or a loopback address. Other names are not resolved."""
    try:
        return ip_address(host or "").is_loopback
    except ValueError:
        return host == "localhost"
