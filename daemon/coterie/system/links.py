"""Finds the symbolic links on which a path depends."""

import os
from collections.abc import Iterable
from pathlib import Path


def find_links(paths: Iterable[str | Path]) -> dict[str, str]:
    """Return the location and target of each link that the kernel follows to resolve these absolute paths.

    That includes links to their directories, and links in the targets of others. No location passes through a link.
    """
    links: dict[str, str] = {}
    pending = list(map(Path, paths))
    while pending:
        path = pending.pop()
        for link in filter(os.path.islink, (path, *path.parents)):
            directory = os.path.realpath(link.parent)
            location = os.path.join(directory, link.name)
            if location not in links:
                links[location] = os.readlink(location)
                pending.append(Path(directory, links[location]))
    return links
