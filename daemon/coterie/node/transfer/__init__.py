"""Transfers blobs between members, within the disk quota of each."""
