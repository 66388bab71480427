"""The record of which series of runs need the blobs that no event names."""
