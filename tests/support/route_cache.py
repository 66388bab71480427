"""Makes FastAPI analyze each route once per process, and build the validator of a parameter when it is first used.

Hundreds of tests and daemons each create the whole API and call a few of its routes. Preparing the other routes would
take most of their time. Daemons that do not come from the fork server (preloaded.py) are not affected, and the OpenAPI
document still builds every validator.
"""

import inspect
import warnings
from collections.abc import Callable, Generator
from contextlib import contextmanager
from dataclasses import replace
from functools import cache, cached_property
from types import CodeType
from typing import Any
from unittest.mock import patch

from fastapi.dependencies.models import Dependant
from fastapi.dependencies.utils import get_dependant
from fastapi.utils import create_model_field
from pydantic import TypeAdapter
from pydantic.warnings import UnsupportedFieldAttributeWarning

_dependants: dict[tuple[str, CodeType], Dependant] = {}


class _LazyTypeAdapter:
    def __init__(self, annotation: Any, **options: Any) -> None:
        self._annotation, self._options = annotation, options

    @cached_property
    def _adapter(self) -> TypeAdapter[Any]:
        with warnings.catch_warnings(action="ignore", category=UnsupportedFieldAttributeWarning):  # as FastAPI does
            return TypeAdapter(self._annotation, **self._options)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._adapter, name)


def _get_cached_dependant(*, path: str, call: Callable[..., Any], **options: Any) -> Dependant:
    """Reuse the parameters of an earlier closure of the same endpoint, unless it has dependencies."""
    key = path, inspect.unwrap(call).__code__
    if key not in _dependants or _dependants[key].dependencies:
        _dependants[key] = get_dependant(path=path, call=call, **options)
    return replace(_dependants[key], call=call, dependencies=list(_dependants[key].dependencies))


@contextmanager
def cache_routes() -> Generator[None]:
    with (
        patch("fastapi._compat.v2.TypeAdapter", _LazyTypeAdapter),
        patch("fastapi.routing.get_dependant", _get_cached_dependant),
        patch("fastapi.routing.create_model_field", cache(create_model_field)),
    ):
        yield
