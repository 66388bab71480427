"""What the jobs of a run may access: tokens, environments and caches."""
