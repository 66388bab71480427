"""Peer discovery and connectivity over libp2p, behind the `coterie.node.ports.network.Network` port.

Only this package imports libp2p. It delivers messages without interpreting them. `composition.py` builds its
components, and `adapter.py` exposes them.
"""

from coterie.node.network.replacements import install_replacements

install_replacements()
