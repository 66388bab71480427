"""NAT traversal: public address discovery, reachability checks and port mapping."""
