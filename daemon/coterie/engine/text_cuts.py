"""Chooses where the engine splits long lines and shortens errors.

In a job, the runner masks what the engine prints, but it recognizes only whole secrets. The engine is not told which
values are secret, so it keeps every value whole that might be one. Outside a job, nothing is masked or protected.
"""

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from coterie.formats.masker import Masker

_VALUE_CHARS_MIN: Final = 4
"""Shorter values, such as the `1` of a flag, occur everywhere."""


class TextCuts:
    """Implements `SplitPolicy`."""

    def __init__(self) -> None:
        self._masker: Masker | None = None

    def keep_whole(self, value: str) -> None:
        from coterie.formats.masker import Masker

        if len(value) >= _VALUE_CHARS_MIN:
            self._masker = self._masker or Masker()
            self._masker.add(value)

    @property
    def lookahead(self) -> int:
        return self._masker.lookahead if self._masker else 0

    def find_split(self, text: str, at: int) -> int:
        if self._masker is None or at >= len(text):
            return at
        return self._masker.find_split(text, at)

    def truncate(self, text: str, chars_max: int, ellipsis: str = "") -> str:
        """Return about `chars_max` characters. There are more only if the text starts with values that stay whole."""
        end = self.find_split(text, chars_max)
        return text if end >= len(text) else text[:end] + ellipsis


CUTS: Final = TextCuts()
"""One for the process, like the environment and the standard output that it concerns."""
