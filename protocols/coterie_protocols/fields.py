"""Typed, bounds-checked access to the fields of a decoded map. Every validation error is a BadMessage."""

from collections.abc import Callable, Mapping
from typing import TypeVar, cast

from coterie_protocols.errors import BadMessage

T = TypeVar("T")


class Fields:
    """A decoded map from an untrusted peer. Each accessor validates one field. `context` prefixes error messages."""

    __slots__ = ("_map", "context")

    def __init__(self, value: object, context: str) -> None:
        if not isinstance(value, dict):
            raise BadMessage(f"{context}: not a map")
        self._map = cast("dict[str, object]", value)
        self.context = context

    def _build_error(self, name: str, expected: str) -> BadMessage:
        return BadMessage(f"{self.context}: {name} is not {expected}")

    def require_keys(self, names: frozenset[str]) -> None:
        """Raise BadMessage unless the map has exactly these keys."""
        if self._map.keys() != names:
            raise BadMessage(f"{self.context}: expected exactly the keys {', '.join(sorted(names))}")

    def has(self, name: str) -> bool:
        """Return whether the field is present, even if it is null."""
        return name in self._map

    def raw(self, name: str) -> object:
        """Return the unvalidated value, or None if the field is absent."""
        return self._map.get(name)

    def text(self, name: str, chars_max: int = 256) -> str:
        """Return a string of at most `chars_max` characters."""
        value = self._map.get(name)
        if not isinstance(value, str) or len(value) > chars_max:
            raise self._build_error(name, f"a string of at most {chars_max} characters")
        return value

    def optional_text(self, name: str, chars_max: int = 256) -> str | None:
        """Return a string, or None if the field is null or absent."""
        return None if self._map.get(name) is None else self.text(name, chars_max)

    def choice(self, name: str, allowed: frozenset[str]) -> str:
        """Return a string that must be in `allowed`."""
        value = self.text(name)
        if value not in allowed:
            raise self._build_error(name, "one of " + ", ".join(sorted(allowed)))
        return value

    def hex(self, name: str, length: int) -> bytes:
        """Return `length` bytes, decoded from lowercase hex."""
        value = self.text(name, 2 * length)
        try:
            raw = bytes.fromhex(value)
        except ValueError:
            raise self._build_error(name, "hex") from None
        if len(raw) != length or raw.hex() != value:
            raise self._build_error(name, f"{length} bytes of lowercase hex")
        return raw

    def integer(self, name: str, low: int, high: int) -> int:
        """Return an integer from `low` to `high`, inclusive."""
        value = self._map.get(name)
        if type(value) is not int or not low <= value <= high:
            raise self._build_error(name, f"an integer from {low} to {high}")
        return value

    def lenient_integer(self, name: str, low: int, high: int) -> int:
        """Return an integer from `low` to `high`, or `low` if the field is absent or malformed.

        Use this for fields that older releases ignore, because all peers must reject the same events.
        """
        value = self._map.get(name)
        return value if type(value) is int and low <= value <= high else low

    def number(self, name: str, low: float, high: float) -> float:
        """Return a finite number from `low` to `high`, inclusive."""
        value = self._map.get(name)
        if type(value) not in (int, float) or not low <= cast(float, value) <= high:
            raise self._build_error(name, f"a number from {low} to {high}")
        return float(cast(float, value))

    def flag(self, name: str) -> bool:
        """Return a boolean."""
        value = self._map.get(name)
        if type(value) is not bool:
            raise self._build_error(name, "true or false")
        return value

    def items(self, name: str, count_max: int, read: Callable[[object], T]) -> tuple[T, ...]:
        """Return at most `count_max` list items, each converted by `read`. An absent field is an empty list."""
        return tuple([read(item) for item in self._read_list(name, count_max)])

    def _read_list(self, name: str, count_max: int) -> list[object]:
        value = self._map.get(name, [])
        if not isinstance(value, list) or len(value) > count_max:
            raise self._build_error(name, f"a list of at most {count_max} items")
        return value

    def strings(self, name: str, count_max: int, chars_max: int = 256) -> tuple[str, ...]:
        """Return at most `count_max` strings. An absent field is an empty list."""
        return tuple([self._check_string(name, item, chars_max) for item in self._read_list(name, count_max)])

    def _check_string(self, name: str, item: object, chars_max: int) -> str:
        if not isinstance(item, str) or len(item) > chars_max:
            raise self._build_error(name, f"a list of strings of at most {chars_max} characters")
        return item

    def mapping(self, name: str, count_max: int, read: Callable[[object], T]) -> dict[str, T]:
        """Return a map of at most `count_max` entries, each value converted by `read`.

        An absent field is an empty map.
        """
        value = self._map.get(name, {})
        if not isinstance(value, dict) or len(cast("dict[str, object]", value)) > count_max:
            raise self._build_error(name, f"a map of at most {count_max} entries")
        return {key: read(item) for key, item in cast("dict[str, object]", value).items()}

    def string_map(self, name: str, count_max: int, chars_max: int) -> Mapping[str, str]:
        """Return a map of strings to strings."""
        return self.mapping(name, count_max, lambda item: self._check_string(name, item, chars_max))
