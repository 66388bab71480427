"""Serves artifacts and caches to actions that use GitHub's toolkit.

Each job has a separate server with a separate token, on loopback. It starts when an action first needs it.
"""

from coterie.runner.service.service import ToolkitService, reachable_address

__all__ = ["ToolkitService", "reachable_address"]
