"""Encodes and decodes the blobs that hold plans and registered workflows."""
