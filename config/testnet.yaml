# Settings that `coterie testnet` overrides for its peers. They listen only on loopback, on any free port, and use a
# short lease so that you can watch a failover. The command assigns their names, directories and sockets.
listen:
  - /ip4/127.0.0.1/tcp/0
public_network: false
local_discovery: false
port_mapping: false
slots: 2
lease_s: 3.0
presence_interval_s: 1.0  # with more than ten peers: the number of peers divided by ten
stagger_s: 0.2
anti_entropy_interval_s: 5.0
