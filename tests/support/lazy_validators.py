"""Makes FastAPI build the validator of a parameter when it is first used.

Hundreds of tests each create the whole API and call a few of its routes. Building the validators of the other routes
would take most of their time. Daemons that do not come from the fork server (preloaded.py) are not affected, and the
OpenAPI document still builds every validator.
"""

import warnings
from contextlib import AbstractContextManager
from functools import cached_property
from typing import Any
from unittest.mock import patch

from pydantic import TypeAdapter
from pydantic.warnings import UnsupportedFieldAttributeWarning


class _LazyTypeAdapter:
    def __init__(self, annotation: Any, **options: Any) -> None:
        self._annotation, self._options = annotation, options

    @cached_property
    def _adapter(self) -> TypeAdapter[Any]:
        with warnings.catch_warnings(action="ignore", category=UnsupportedFieldAttributeWarning):  # as FastAPI does
            return TypeAdapter(self._annotation, **self._options)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._adapter, name)


def defer_validators() -> AbstractContextManager[object]:
    return patch("fastapi._compat.v2.TypeAdapter", _LazyTypeAdapter)
