"""Moves workflows from a forge's own Actions to the coterie and back, and checks that the two stay consistent."""
