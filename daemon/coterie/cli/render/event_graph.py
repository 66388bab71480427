"""Draws a directed acyclic graph with one row for each node, as `git log --graph` does."""

from collections.abc import Sequence
from typing import Final

_JOINTS: Final = {(True, True): "├┼┤", (True, False): "╰┴╯", (False, True): "╭┬╮"}
"""The left end, the middle and the right end of a horizontal line, by whether a lane goes up and whether down."""


class EventGraph:
    """Each lane is a vertical line that leads to a node which is yet to be drawn. An empty string is a free lane."""

    def __init__(self) -> None:
        self._lanes: list[str] = []

    def draw(self, node: str, parents: Sequence[str]) -> str:
        """Return a node's row. Every node must come before its parents."""
        above = {index for index, lane in enumerate(self._lanes) if lane}
        ending = [index for index, lane in enumerate(self._lanes) if lane == node] or [self._open(node)]
        # Lanes are opened before any is freed, so that no column both ends and starts in one row.
        starting = [self._open(parent) for parent in parents[1:]]
        for index in ending:
            self._lanes[index] = ""
        own = ending[0]
        self._lanes[own] = next(iter(parents), "")
        joined = sorted({*ending, *starting})
        row = ""
        for index, lane in enumerate(self._lanes):
            gap = "─" if joined[0] <= index < joined[-1] else " "
            if index == own:
                row += "●"
            elif index in joined:
                left, middle, right = tuple(_JOINTS[index in above, bool(lane)])
                row += {joined[0]: left, joined[-1]: right}.get(index, middle)
            else:
                row += "│" if lane else gap
            row += gap
        return row.rstrip()

    def _open(self, node: str) -> int:
        """Return a lane that leads to `node`."""
        if node not in self._lanes:
            if "" not in self._lanes:
                self._lanes.append("")
            self._lanes[self._lanes.index("")] = node
        return self._lanes.index(node)
