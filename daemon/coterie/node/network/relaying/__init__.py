"""Circuit relay v2 and hole punching: acts as a relay, connects through one, and upgrades to a direct connection.

Only the protobuf messages come from py-libp2p. Its own relay interoperates with Kubo, but as of 0.8.1:

- It tracks one circuit per destination peer. A second circuit overwrites that entry, so the end of the first one can
  close the second. This package opens a replacement circuit before the old one reaches its limit, so circuits overlap.
- When a circuit exceeds its limit, it writes a status message into the relayed, encrypted byte stream.
- `host.connect` skips `/p2p-circuit` addresses, and reservations are not advertised, so the application has to dial
  and announce relayed addresses itself in any case.
"""
