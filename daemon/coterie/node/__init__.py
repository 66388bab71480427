"""The node: the libp2p host, the loop of the peer, and the store. It executes tasks only through its ports."""
