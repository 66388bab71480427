"""Packs and unpacks source trees: one tar file each, with what git knows of them.

Commands use this too, so it imports neither trio nor pydantic.
"""
