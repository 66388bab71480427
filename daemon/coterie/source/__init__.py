"""Decides which local files travel, packs source trees and their git history into tar files, and unpacks them.

The CLI uses this package too, so it imports neither trio nor pydantic.
"""
