"""Port mapping on the gateway through PCP, NAT-PMP or UPnP."""
