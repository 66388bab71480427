"""Reads the items of a list, and uploads them. `coterie.features.items` has the jobs that hand them out."""
