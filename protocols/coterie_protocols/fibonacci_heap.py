"""A Fibonacci heap: a mergeable heap in which decreasing a key is as cheap as inserting one.

See M. L. Fredman, R. E. Tarjan: Fibonacci heaps and their uses in improved network optimization algorithms, J. ACM 34
(1987). The implementation follows Cormen, Leiserson, Rivest, Stein: Introduction to Algorithms, 3rd ed., chapter 19.

Amortized costs are O(1) for insert, minimum, merge and decrease_key, and O(log n) for extract_min and delete. The
logarithmic bound holds because a node of degree d is the root of at least F(d+2) nodes. No method is recursive, so even
millions of equal keys cannot overflow the stack.
"""

from typing import Any, Generic, Protocol, TypeVar


class Comparable(Protocol):
    """A heap key. Its `<` must be a total order that does not change while the key is in a heap."""

    def __lt__(self, other: Any, /) -> bool: ...


K = TypeVar("K", bound=Comparable)
V = TypeVar("V")


class _Membership:
    """A union-find element that identifies the heap that a node belongs to.

    The indirection lets two heaps merge without visiting every node.
    """

    __slots__ = ("merged_into",)

    def __init__(self) -> None:
        self.merged_into: _Membership | None = None

    def resolve(self) -> "_Membership":
        current = self
        while current.merged_into is not None:
            if current.merged_into.merged_into is not None:
                current.merged_into = current.merged_into.merged_into  # path halving
            current = current.merged_into
        return current


class Node(Generic[K, V]):
    """The handle of an item. Callers may read `key` and `value`; all other attributes are internal to the heap."""

    __slots__ = ("child", "degree", "key", "left", "marked", "membership", "parent", "right", "value")

    def __init__(self, key: K, value: V, membership: _Membership) -> None:
        self.key = key
        self.value = value
        self.membership: _Membership | None = membership
        self.parent: Node[K, V] | None = None
        self.child: Node[K, V] | None = None
        self.left: Node[K, V] = self  # siblings form a circular doubly linked list
        self.right: Node[K, V] = self
        self.degree = 0
        self.marked = False  # has lost a child since it became a child itself

    def __repr__(self) -> str:
        return f"Node({self.key!r}, {self.value!r})"


class FibonacciHeap(Generic[K, V]):
    """A min-heap of (key, value) items. The order of items with equal keys is undefined."""

    __slots__ = ("_membership", "_minimum", "_size")

    def __init__(self) -> None:
        self._membership = _Membership()
        self._minimum: Node[K, V] | None = None
        self._size = 0

    def __len__(self) -> int:
        return self._size

    def insert(self, key: K, value: V) -> Node[K, V]:
        """Add an item and return its handle, which is valid until the item is removed."""
        node: Node[K, V] = Node(key, value, self._membership)
        self._minimum = _splice(self._minimum, node)
        self._size += 1
        return node

    def minimum(self) -> Node[K, V]:
        """Return the item with the smallest key. Raise IndexError if the heap is empty."""
        if self._minimum is None:
            raise IndexError("the heap is empty")
        return self._minimum

    def extract_min(self) -> Node[K, V]:
        """Remove and return the item with the smallest key. Raise IndexError if the heap is empty."""
        node = self.minimum()
        self._remove_root(node)
        return node

    def decrease_key(self, handle: Node[K, V], key: K) -> None:
        """Decrease the key of an item. Raise ValueError if `key` is greater, or if the handle is not in this heap."""
        self._check_handle(handle)
        if handle.key < key:
            raise ValueError(f"decrease_key: {key!r} is greater than {handle.key!r}")
        handle.key = key
        parent = handle.parent
        if parent is not None and key < parent.key:
            self._cut(handle, parent)
            self._cascading_cut(parent)
        if key < self.minimum().key:
            self._minimum = handle

    def delete(self, handle: Node[K, V]) -> None:
        """Remove an item. Raise ValueError if the handle is not in this heap."""
        self._check_handle(handle)
        parent = handle.parent
        if parent is not None:
            self._cut(handle, parent)
            self._cascading_cut(parent)
        self._remove_root(handle)

    def merge(self, other: "FibonacciHeap[K, V]") -> None:
        """Move all items of `other` into this heap. Their handles stay valid.

        Raise ValueError if `other` is this heap.
        """
        if other is self:
            raise ValueError("cannot merge a heap with itself")
        if other._minimum is not None:
            self._minimum = _splice(self._minimum, other._minimum)
        self._size += other._size
        other._membership.merged_into = self._membership
        other._membership, other._minimum, other._size = _Membership(), None, 0

    def _check_handle(self, handle: Node[K, V]) -> None:
        if handle.membership is None:
            raise ValueError(f"{handle!r} was removed from its heap")
        if handle.membership.resolve() is not self._membership:
            raise ValueError(f"{handle!r} is in another heap")

    def _remove_root(self, node: Node[K, V]) -> None:
        if node.child is not None:
            for child in _list_siblings(node.child):
                child.parent = None
                child.marked = False
            _splice_rings(node, node.child)
        neighbor = node.right
        _unlink(node)
        self._size -= 1
        if self._minimum is node or self._size == 0:
            self._minimum = self._consolidate(neighbor) if self._size else None
        _invalidate(node)

    def _consolidate(self, start: Node[K, V]) -> Node[K, V]:
        """Link roots until all have different degrees, and return the root with the smallest key."""
        roots_by_degree: dict[int, Node[K, V]] = {}
        for root in _list_siblings(start):
            top = root
            while (same_degree := roots_by_degree.pop(top.degree, None)) is not None:
                if same_degree.key < top.key:
                    top, same_degree = same_degree, top
                self._link(same_degree, top)
            roots_by_degree[top.degree] = top
        return _build_ring(list(roots_by_degree.values()))

    def _link(self, child: Node[K, V], parent: Node[K, V]) -> None:
        """Make one root the child of another. The caller rebuilds the root list after all roots are linked."""
        child.parent = parent
        child.left = child.right = child
        if parent.child is None:
            parent.child = child
        else:
            _splice_rings(parent.child, child)
        parent.degree += 1

    def _cut(self, node: Node[K, V], parent: Node[K, V]) -> None:
        parent.degree -= 1
        if parent.child is node:
            parent.child = node.right if parent.degree else None
        _unlink(node)
        node.parent = None
        node.marked = False
        _splice_rings(self.minimum(), node)

    def _cascading_cut(self, node: Node[K, V]) -> None:
        current = node
        while (parent := current.parent) is not None:
            if not current.marked:
                current.marked = True
                return
            self._cut(current, parent)
            current = parent


def _list_siblings(start: Node[K, V]) -> list[Node[K, V]]:
    nodes = [start]
    node = start.right
    while node is not start:
        nodes.append(node)
        node = node.right
    return nodes


def _build_ring(nodes: list[Node[K, V]]) -> Node[K, V]:
    """Link the nodes into a circular list, overwriting their old links. Return the node with the smallest key."""
    left = least = nodes[-1]
    for node in nodes:
        left.right, node.left = node, left
        left = node
        if node.key < least.key:
            least = node
    return least


def _unlink(node: Node[K, V]) -> None:
    node.left.right, node.right.left = node.right, node.left
    node.left = node.right = node


def _splice_rings(first: Node[K, V], second: Node[K, V]) -> None:
    """Concatenate two circular lists."""
    first_next, second_last = first.right, second.left
    first.right, second.left = second, first
    second_last.right, first_next.left = first_next, second_last


def _splice(minimum: Node[K, V] | None, other: Node[K, V]) -> Node[K, V]:
    """Concatenate two root lists, and return whichever of the two roots has the smaller key."""
    if minimum is None:
        return other
    _splice_rings(minimum, other)
    return other if other.key < minimum.key else minimum


def _invalidate(node: Node[K, V]) -> None:
    node.membership = node.child = None
    del node.left, node.right  # break the self-reference, so that reference counting can free the node
