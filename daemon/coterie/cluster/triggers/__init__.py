"""Starts registered workflows in response to events. `coterie_protocols` decides which peer starts each run."""
