"""Serves artifacts and caches to actions that use GitHub's toolkit.

Each job has its own loopback server and token. The server starts when an action first needs it.
"""

from coterie.actions.runner.service.service import ToolkitService, reachable_address

__all__ = ["ToolkitService", "reachable_address"]
