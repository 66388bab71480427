"""Peer discovery and connectivity over libp2p, behind the `coterie.node.ports.network.Network` port.

Only this package imports libp2p. It delivers messages without interpreting them. See docs/architecture.md for its
components.
"""

from coterie.node.network.replacements import install_replacements

install_replacements()
