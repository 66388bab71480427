"""What both sides of a job's private network have to agree on."""

NAME_SERVER = "10.0.2.3"
"""The address at which slirp4netns forwards DNS queries to the host's resolver, even a loopback resolver."""
TUN_DEVICE = "/dev/net/tun"
Destination = tuple[str, int]
"""A network in CIDR notation, and a port or 0 for all ports."""
FirewallConfig = tuple[str, tuple[Destination, ...]]
"""The path of nft, and the destinations that the firewall allows although they are not public."""
