"""Zero-configuration discovery of members, on the local network and through the IPFS DHT."""
