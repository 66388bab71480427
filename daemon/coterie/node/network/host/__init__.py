"""A py-libp2p host hardened against misbehaving peers, with per-protocol access control."""
