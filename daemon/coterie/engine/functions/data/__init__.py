"""Describes values by a *kind* and a list of *parts*, from which they can be rebuilt without running foreign code.

A part can be any value, and is encoded in turn. Each module has `describe`, which returns None for a value that it
cannot rebuild exactly, and `BUILDERS`, which take the parts that another machine has sent, and may raise anything.

Worker processes import this package, so it may depend only on the standard library.
"""

from collections.abc import Callable, Mapping
from typing import Any

Description = tuple[str, list[Any]]
Builders = Mapping[str, Callable[..., Any]]
