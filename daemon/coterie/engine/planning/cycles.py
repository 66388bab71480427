"""Finds cycles in a dependency graph. Nodes are integers, and edges lead from a node to its dependencies."""

from collections import deque
from collections.abc import Mapping, Sequence
from typing import Final

SEARCH_EDGES_MAX: Final = 2_000_000
"""The number of edges per component that the search for shorter cycles visits before it returns its best cycle."""

Needs = Mapping[int, Sequence[int]]


def find_cycles(needs: Needs) -> list[tuple[int, ...]]:
    """Return a shortest cycle of each strongly connected component, in sorted order.

    Each cycle has the form (a, b, c, a) and starts at its smallest node. Edges to nodes that are not keys of `needs`
    are ignored. A cycle may not be the shortest if the search exceeds SEARCH_EDGES_MAX. The cost is O(nodes + edges),
    plus that search.

    Components are found with an iterative version of R. Tarjan, "Depth-first search and linear graph algorithms", 1972.
    """
    shortest_cycles = [
        _normalize_cycle(_find_shortest_cycle(component, needs)) for component in find_cyclic_components(needs)
    ]
    return sorted(shortest_cycles)


def find_cyclic_components(needs: Needs) -> list[list[int]]:
    """Return the strongly connected components that contain a cycle: two or more nodes, or one with a self-loop."""
    index: dict[int, int] = {}
    low: dict[int, int] = {}
    stack: list[int] = []
    on_stack: set[int] = set()
    cyclic: list[list[int]] = []
    for root in needs:
        if root in index:
            continue
        index[root] = low[root] = len(index)
        stack.append(root)
        on_stack.add(root)
        path = [(root, iter(needs[root]))]
        while path:
            node, remaining_needs = path[-1]
            for need in remaining_needs:
                if need not in needs:
                    continue
                if need not in index:
                    index[need] = low[need] = len(index)
                    stack.append(need)
                    on_stack.add(need)
                    path.append((need, iter(needs[need])))
                    break
                if need in on_stack:
                    low[node] = min(low[node], index[need])
            else:
                path.pop()
                if path:
                    low[path[-1][0]] = min(low[path[-1][0]], low[node])
                if low[node] == index[node]:
                    component = _pop_component(node, stack, on_stack)
                    if len(component) > 1 or node in needs[node]:
                        cyclic.append(component)
    return cyclic


def _pop_component(root: int, stack: list[int], on_stack: set[int]) -> list[int]:
    component: list[int] = []
    while not component or component[-1] != root:
        component.append(stack.pop())
        on_stack.discard(component[-1])
    return component


def _find_shortest_cycle(component: list[int], needs: Needs) -> list[int]:
    """Return the nodes of a shortest cycle, using breadth-first searches bounded by the best length so far."""
    candidates = set(component)
    best: list[int] = []
    edge_budget = SEARCH_EDGES_MAX
    for start in sorted(component):
        cycle, edges_visited = _find_cycle_through(start, candidates, needs, len(best) or len(component) + 1)
        edge_budget -= edges_visited
        best = cycle or best
        if len(best) == 1 or edge_budget <= 0:
            break
        # No cycle through this node is shorter than the best, so later searches can exclude it.
        candidates.discard(start)
    return best


def _find_cycle_through(start: int, candidates: set[int], needs: Needs, limit: int) -> tuple[list[int], int]:
    """Return the shortest cycle through `start` with fewer than `limit` nodes (or []), and the edges visited."""
    came_from = {start: start}
    depth = {start: 1}
    queue, edges_visited = deque([start]), 0
    while queue:
        node = queue.popleft()
        if depth[node] >= limit:
            break
        for need in needs[node]:
            edges_visited += 1
            if need == start:
                return _trace_path(start, node, came_from), edges_visited
            if need in candidates and need not in came_from:
                came_from[need] = node
                depth[need] = depth[node] + 1
                queue.append(need)
    return [], edges_visited


def _trace_path(start: int, end: int, came_from: Mapping[int, int]) -> list[int]:
    path = [end]
    while path[-1] != start:
        path.append(came_from[path[-1]])
    return path[::-1]


def _normalize_cycle(cycle: list[int]) -> tuple[int, ...]:
    first = cycle.index(min(cycle))
    return (*cycle[first:], *cycle[:first], cycle[first])
