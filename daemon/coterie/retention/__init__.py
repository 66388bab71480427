"""Bounds what runs leave on this disk, and tells who takes how much. Decides nothing that other peers must know."""
