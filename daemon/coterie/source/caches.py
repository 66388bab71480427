"""Recognizes the directories in which tools keep what they can compute again."""

import os


def is_cache(directory: str) -> bool:
    """Tools mark their caches with CACHEDIR.TAG. Only hidden ones count, because Cargo also marks its results."""
    name = os.path.basename(directory)
    return name == "__pycache__" or (name.startswith(".") and os.path.exists(os.path.join(directory, "CACHEDIR.TAG")))
