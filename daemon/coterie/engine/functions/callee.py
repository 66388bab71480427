"""A worker's function with the arguments that do not depend on an item. The calls of one map share them.

Worker processes import this module, so it may depend only on the standard library.
"""

import json
import os
import sys
from collections.abc import Callable
from functools import lru_cache
from pathlib import Path
from typing import Any, Final

from coterie.engine.error_classes import ConfigurationFailure
from coterie.engine.functions.binding import (
    Arguments,
    bind_arguments,
    get_parameters,
    resolve_arguments,
    resolve_shared,
)
from coterie.engine.functions.location import add_source, load_function, unwrap_task
from coterie.engine.functions.messages import WARNING_PREFIX
from coterie.engine.functions.objects import unpickle_value
from coterie.engine.functions.values import decode_value

FUNCTIONS_MAX: Final = 1024
_CHANGED_GLOBAL: Final = (
    "a task reads the global `{}`, which has or uses another value on a machine than here, because the machine imports "
    "the module again; pass that value as an argument, or name it in machine_globals=[...] if it may differ"
)


class Callee:
    """The constructor imports the function and decodes the arguments, and can raise anything."""

    def __init__(self, message: dict[str, Any]) -> None:
        self.function = _load(message)
        self._parameters = get_parameters(self.function)
        self._results: dict[str, Any] = decode_value(message["results"])
        self._is_explicit = message["args"] is not None or message["kwargs"] is not None
        lookup = self._results.__getitem__
        self._args = [resolve_shared(value, lookup) for value in message["args"] or ()]
        self._kwargs = {name: resolve_shared(value, lookup) for name, value in (message["kwargs"] or {}).items()}

    def bind(self, item: Any) -> Arguments:
        if not self._is_explicit:
            return bind_arguments(self._parameters, self._results, item)
        return resolve_arguments(self._parameters, self._args, self._kwargs, self._results.__getitem__, item)


_IS_CHANGED: Final[dict[str, bool]] = {}
"""For the globals that this process has compared. It does so once, because calls may change them."""


def _load(message: dict[str, Any]) -> Callable[..., Any]:
    source_dir = message["source_dir"]
    if source_dir is not None:
        if message["working_dir"] != ".":
            working_dir = Path(source_dir, message["working_dir"])
            working_dir.mkdir(parents=True, exist_ok=True)  # Git may ignore it
            os.chdir(working_dir)
        source_dir = str(Path(source_dir, message["import_dir"]))
    if message["code"] is None:
        function = _import_function(message["function"], source_dir)
    else:
        if source_dir is not None:
            add_source(Path(source_dir))
        function = unwrap_task(unpickle_value(message["code"]))
    _compare_globals(message)
    return function


def _compare_globals(message: dict[str, Any]) -> None:
    checksums = {path: checksum for path, checksum in message["checksums"].items() if path not in _IS_CHANGED}
    if checksums:
        from coterie.engine.functions.global_values import find_changed_globals

        changed = set(find_changed_globals(checksums, Path(message["source_dir"] or ".")))
        _IS_CHANGED.update({path: path in changed for path in checksums})
    names = sorted({path.partition(":")[2] for path in message["checksums"] if _IS_CHANGED[path]})
    if names and message["requires_same_globals"]:
        raise ConfigurationFailure(
            f"the function reads globals that differ on the machine; pass their values as arguments, or if they may "
            f"differ, add machine_globals={json.dumps(names, ensure_ascii=False)}",
            detail="",
        )
    for name in names:
        sys.stdout.write(f"\n{WARNING_PREFIX}{_CHANGED_GLOBAL.format(name)}\n")


@lru_cache(maxsize=FUNCTIONS_MAX)
def _import_function(path: str, source_dir: str | None) -> Callable[..., Any]:
    return load_function(path, None if source_dir is None else Path(source_dir))
