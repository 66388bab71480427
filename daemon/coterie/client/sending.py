"""Encodes the functions and values of a distributed run, and uploads those that are too large for its request."""

import sys
from collections.abc import Callable, Generator
from contextlib import contextmanager
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Any, Final
from zipfile import ZIP_DEFLATED, ZipFile

from coterie.client.calls.client import Client
from coterie.engine.error_classes import ConfigurationFailure
from coterie.engine.functions.by_value import CodePickler
from coterie.engine.functions.objects import Json, build_pickle_document
from coterie.engine.functions.stored_values import ValueStore
from coterie_protocols.clock.submission import INPUT_ARTIFACTS_MAX
from coterie_protocols.errors import UserError
from coterie_protocols.names import name_python_label

INLINE_PICKLE_BYTES_MAX: Final = 3 * 1024**2
"""Any larger one would not fit in a request, so storing it excludes no machine that could otherwise run it."""


class Sender:
    """`artifacts` has the CIDs of those that the run starts with, once `store` is closed. Methods raise UserError."""

    def __init__(self, calls: Client) -> None:
        self._calls = calls
        self.artifacts: dict[str, str] = {}
        self.store = ValueStore("workflow", self.create_artifact)
        self.pickler = CodePickler()

    @property
    def labels(self) -> list[str]:
        """What a machine needs to load the values so far."""
        return [name_python_label(*sys.version_info[:2])] if self.pickler.has_code else []

    def encode_object(self, value: Any, store: ValueStore | None = None) -> Json:
        """A `Leaf`."""
        data = self.pickler.dump(value)
        is_large = len(data) > INLINE_PICKLE_BYTES_MAX
        return build_pickle_document(data, (store or self.store).put_pickle(data) if is_large else None)

    def encode_function(self, function: Callable[..., Any]) -> Json:
        try:
            return self.encode_object(function)
        except ConfigurationFailure as error:
            name = getattr(function, "__qualname__", "the function")
            raise UserError(
                f"cannot send {name} with {self._name_obstacle(function)}: {error}",
                "create such an object inside the function, or in one with @functools.cache that it calls",
            ) from None

    def _name_obstacle(self, function: Callable[..., Any]) -> str:
        namespace = getattr(function, "__globals__", {})
        for name in getattr(getattr(function, "__code__", None), "co_names", ()):
            try:
                CodePickler().dump(namespace.get(name))
            except ConfigurationFailure:
                return f"the global `{name}`"
        return "the values that it uses"

    @contextmanager
    def create_artifact(self, name: str) -> Generator[ZipFile]:
        if len(self.artifacts) >= INPUT_ARTIFACTS_MAX - 3:  # two others can be open, and the source tree has one
            raise UserError("the items and arguments are too large for one run", "pass paths, or map them in parts")
        with NamedTemporaryFile(prefix="coterie-") as file:
            with ZipFile(file, "w", ZIP_DEFLATED, compresslevel=1) as archive:
                yield archive
            file.flush()
            self.artifacts[name] = self._calls.put_blob(Path(file.name), "/v1/exec/inputs")["cid"]
