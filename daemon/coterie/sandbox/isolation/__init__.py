"""Job isolation: starts job processes in the strongest available sandbox, with the configured resource limits."""
