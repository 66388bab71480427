"""Starts registered workflows when their event comes. `coterie_protocols` decides which peer starts one."""
