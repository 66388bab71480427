"""Tool versions and version ranges, in the syntax of npm's semver and of Python's version specifiers.

Example ranges: `3.11`, `20.x`, `>=3.9 <3.13`, `>=3.9,!=3.10.*`, `3.8 - 3.10`, `3.13.0-rc.1`.
Source: github.com/npm/node-semver, "Ranges"; PEP 440.
"""

import operator
import re
from collections.abc import Iterable
from typing import Final, NamedTuple

_STAGES: Final = ("alpha", "beta", "rc")
_FINAL: Final = (len(_STAGES), 0)
_NUMBERS: Final = r"v?((?:\d{1,9}|[xX*])(?:\.(?:\d{1,9}|[xX*])){0,4})"
_PRERELEASE: Final = r"(?:-?(a(?:lpha)?|b(?:eta)?|rc|candidate|(?<=-)0)\.?(\d{0,9}))?"
_VERSION: Final = re.compile(_NUMBERS + _PRERELEASE)
_CONSTRAINT: Final = re.compile(rf"(>=|<=|~=|!=|={{1,3}}|[<>~^]?)\s*{_NUMBERS}{_PRERELEASE}(?:\+[\w.]+)?(?![\w.-])")
_HYPHEN: Final = re.compile(r"(\S+)\s+-\s+(\S+)")
_OPERATORS: Final = {">=": operator.ge, "<=": operator.le, ">": operator.gt, "<": operator.lt, "!=": operator.ne}
RANGE_CHARS_MAX: Final = 256


class Version(NamedTuple):
    """A version, ordered by precedence. `prerelease` is an index into alpha, beta and rc, and a number."""

    numbers: tuple[int, ...]
    prerelease: tuple[int, int] = _FINAL

    @property
    def is_final(self) -> bool:
        return self.prerelease == _FINAL

    def __str__(self) -> str:
        stage, number = self.prerelease
        return ".".join(map(str, self.numbers)) + ("" if self.is_final else f"-{_STAGES[stage]}.{number}")


def parse_version(text: str) -> Version | None:
    """Parse a version such as `v20.1.0`, `1.22rc1` or `3.13.0-beta.2`. Return None if it is invalid."""
    match = _VERSION.fullmatch(text)
    if match is None:
        return None
    numbers, prerelease = _build_version(*match.groups())
    return Version(numbers + (0,) * (3 - len(numbers)), prerelease)


def _build_version(text: str, stage: str | None, number: str | None) -> Version:
    """Build a version from the components before the first wildcard."""
    numbers = tuple(map(int, re.findall(r"\d+", re.split("[xX*]", text)[0])))
    return Version(numbers, ({"b": 1, "c": 2, "r": 2}.get(stage[0], 0), int(number or 0)) if stage else _FINAL)


def is_in_range(version: Version, range_: str, allow_prereleases: bool = False) -> bool:
    """Return whether `version` satisfies the range. Raise ValueError if the range is invalid.

    A prerelease matches only with `allow_prereleases`, or if the range names a prerelease of the same version.
    """
    if len(range_) > RANGE_CHARS_MAX:
        raise ValueError(range_)
    alternatives = [_parse_constraints(alternative) for alternative in range_.split("||")]
    return any(
        all(_satisfies(version, symbol, bound) for symbol, bound in constraints)
        and (
            version.is_final
            or allow_prereleases
            or any(not bound.is_final and _satisfies(version, "=", Version(bound.numbers)) for _, bound in constraints)
        )
        for constraints in alternatives
    )


def filter_versions(versions: Iterable[Version], range_: str, allow_prereleases: bool = False) -> list[Version]:
    """Return the versions in the range, oldest first. Prereleases are included only if no final release matches."""
    matches = sorted(version for version in versions if is_in_range(version, range_, allow_prereleases))
    return [version for version in matches if version.is_final] or matches


def _parse_constraints(range_: str) -> list[tuple[str, Version]]:
    text = _HYPHEN.sub(r">=\1 <=\2", range_.strip())
    constraints = [(match[1], _build_version(*match.groups()[1:])) for match in _CONSTRAINT.finditer(text)]
    if _CONSTRAINT.sub("", text).strip(" ,") or not constraints:
        raise ValueError(range_)
    return constraints


def _satisfies(version: Version, symbol: str, bound: Version) -> bool:
    length = len(bound.numbers)
    truncated = Version(version.numbers[:length], _FINAL if bound.is_final else version.prerelease)
    if symbol in _OPERATORS:
        return bool(_OPERATORS[symbol](truncated, bound))
    first_nonzero = next((index for index, number in enumerate(bound.numbers) if number), length - 1)
    fixed = {"~": min(length, 2), "~=": max(length - 1, 1), "^": first_nonzero + 1}.get(symbol)
    if fixed is None:
        return truncated == bound
    return version.numbers[:fixed] == bound.numbers[:fixed] and truncated >= bound
