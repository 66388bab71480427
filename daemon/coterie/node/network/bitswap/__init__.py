"""Exchanges blocks and files with IPFS nodes over Bitswap 1.2.0 (https://specs.ipfs.tech/bitswap-protocol/).

Only the protobuf messages come from py-libp2p, because as of 0.8.1:

- Its `BitswapClient` responds on the requester's stream. Kubo reads responses only from streams that the other side
  opens, so it cannot fetch from that client.
- Its `MerkleDag.fetch_file` assembles the whole file in memory.
"""
