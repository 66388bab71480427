"""Strategies for DAG-CBOR values, and helpers that corrupt bytes and maps."""

from collections.abc import Iterator, Mapping, Sequence

from hypothesis import strategies as st

from coterie_protocols.encoding import Value

EVENT_LINK = b"\x01\x71\x12\x20"
event_links = st.binary(min_size=32, max_size=32).map(lambda digest: EVENT_LINK + digest)
texts = st.text(st.characters(exclude_categories=["Cs"]), max_size=12)
numbers = st.floats(allow_nan=False, allow_infinity=False).filter(lambda x: x != 0 or str(x) == "0.0")
scalars: st.SearchStrategy[Value] = (
    st.none() | st.booleans() | st.integers(-(2**64), 2**64 - 1) | numbers | texts | event_links
)
values: st.SearchStrategy[Value] = st.recursive(
    scalars, lambda inner: st.lists(inner, max_size=4) | st.dictionaries(texts, inner, max_size=4), max_leaves=12
)

INVALID_VALUES: tuple[Value, ...] = (
    None,
    True,
    -1,
    2**63,
    1.5,
    "",
    "x" * 70_000,
    "bafkreiaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa",
    b"\x00",
    EVENT_LINK + bytes(32),
    [],
    [None],
    [["x"]],
    ["x" * 300],
    {},
    {"x": 1},
)


def generate_corruptions(value: Value, wrong: Sequence[Value] = INVALID_VALUES) -> Iterator[Value]:
    """Yield variants of the value in which each part in turn is replaced by an invalid value, omitted or duplicated."""
    if isinstance(value, Mapping):
        for key, item in value.items():
            yield {other: other_item for other, other_item in value.items() if other != key}
            for corrupted in [*wrong, *generate_corruptions(item, wrong)]:
                yield {**value, key: corrupted}
    elif isinstance(value, Sequence) and not isinstance(value, str | bytes):
        for index, item in enumerate(value):
            for corrupted in [*wrong, *generate_corruptions(item, wrong)]:
                yield [*value[:index], corrupted, *value[index + 1 :]]
        if value:
            yield [*value, *value]


def generate_truncations(data: bytes) -> Iterator[bytes]:
    """Yield every proper prefix."""
    return (data[:length] for length in range(len(data)))


def generate_bit_flips(data: bytes) -> Iterator[bytes]:
    """Yield variants in which each byte in turn has one bit flipped, then all bits."""
    for index, byte in enumerate(data):
        for mask in (1 << (index % 8), 0xFF):
            yield data[:index] + bytes([byte ^ mask]) + data[index + 1 :]
