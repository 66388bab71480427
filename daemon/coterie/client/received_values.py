"""Decodes the values that other machines have sent. Nothing here unpickles, or imports a module that they name."""

import json
import sys
import warnings
from collections.abc import Callable, Mapping
from typing import Any

from coterie.engine.functions.archives import Archives
from coterie.engine.functions.data.records import create_builders
from coterie.engine.functions.file import REFERENCE_KEY, Reference, restore_file
from coterie.engine.functions.location import find_script_name
from coterie.engine.functions.objects import OBJECT, PICKLE, STORED
from coterie.engine.functions.values import DATA, Json, as_json, decode_value, get_builders, is_marked


def _warn(problem: str) -> None:
    warnings.warn(f"a value stays encoded: {problem}", stacklevel=1)


class ValueReceiver:
    """`classes` has those that were sent by value, as `CodePickler.classes` does.

    A part of a value that cannot be decoded stays encoded, and `on_problem` gets the reason.
    """

    def __init__(
        self,
        archives: Archives,
        classes: Mapping[tuple[str, str], type] | None = None,
        on_problem: Callable[[str], None] | None = None,
    ) -> None:
        self._on_problem = on_problem or _warn
        self._archives = archives
        self._classes = classes or {}
        self._builders = {**get_builders(), **create_builders(self._find_class)}

    def to_json(self, document: Json) -> Any:
        """Return JSON, except for files, arrays and tables."""
        return self._replace_objects(as_json(document, self._choose_view))

    def _choose_view(self, document: dict[str, Json]) -> Json:
        if STORED in document:
            return as_json(json.loads(self._archives.read(*document[STORED])), self._choose_view)
        return document if DATA in document else document.get("json", document)

    def _replace_objects(self, value: Json) -> Any:
        if isinstance(value, list):
            return [self._replace_objects(entry) for entry in value]
        if not isinstance(value, dict):
            return value
        if DATA in value or PICKLE in value:
            return self.decode(value)
        return self._find_file(value) or {key: self._replace_objects(entry) for key, entry in value.items()}

    def decode(self, document: Json) -> Any:
        """Return the value itself."""
        if not is_marked(document):
            return decode_value(document, self.decode)
        try:
            return self._decode_marked(document)
        except Exception as error:  # noqa: BLE001 - the builders are libraries, and get what another machine has sent
            self._on_problem(str(error))
            return document

    def _decode_marked(self, document: dict[str, Json]) -> Any:
        mark = next(iter(document))
        if mark == DATA:
            kind, parts = document[DATA]
            return self._builders[kind](*self.decode(parts))
        if mark not in (PICKLE, OBJECT, STORED):
            return decode_value(document, self.decode)
        file = self._find_file(document.get("json"))
        if file is None:
            raise TypeError(
                f"only a pickle can restore a {document.get('type', 'object')}, and pickles from other machines are "
                "not loaded; return plain data, a dataclass, an array, a table or a File"
            )
        return file

    def _find_file(self, view: Json) -> object | None:
        match view.get(REFERENCE_KEY) if isinstance(view, dict) else None:
            case [str(artifact), str(member)]:
                return restore_file(None, Reference(artifact, member), self._archives.extract)
            case _:
                return None

    def _find_class(self, module: str, name: str) -> Any:
        """`getattr` could import something, so only what the namespaces already have counts."""
        found: Any = sys.modules.get("__main__" if module == find_script_name() else module)
        for part in name.split("."):
            found = getattr(found, "__dict__", {}).get(part)
        found = self._classes.get((module, name.rpartition(".")[2]), found)
        if found is None:
            raise LookupError(f"this program has no class {module}.{name}; define or import it outside the function")
        return found
