"""What both sides of a job's private network have to agree on."""

import _socket as socket  # see supervisor.py

NAME_SERVER = "10.0.2.3"
"""The address at which slirp4netns forwards DNS queries to the host's resolver, even a loopback resolver."""
TUN_DEVICE = "/dev/net/tun"
INTERFACE = "tap0"
ACTIVE_REPLY = b"active"
NETLINK_SOCK_DIAG = 4
DIVERSION_ADDRESSES: dict[int, str] = {socket.AF_INET: "192.0.2.1", socket.AF_INET6: "2001:db8::1"}
"""Where the helper accepts connections for the machine's ports. No interface has these addresses."""
DIVERSION_PORT = 1
Destination = tuple[str, int]
"""A network in CIDR notation, and a port or 0 for all ports."""
FirewallConfig = tuple[str, tuple[Destination, ...]]
"""The path of nft, and the destinations that the firewall allows although they are not public."""
NetworkPlan = tuple[str, tuple[str, ...], tuple[str, ...], FirewallConfig | None, str | None, tuple[int, ...]]
"""The arguments of `PrivateNetwork`, followed by the job's subordinate IDs."""
