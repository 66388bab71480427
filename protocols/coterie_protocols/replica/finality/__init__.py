"""The parts of a replica that vote, propose decisions and renew the leases of protected tasks."""
