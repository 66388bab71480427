"""Selects the source tree of a run with maps, and refuses a map that names a file which would not travel."""

import glob
import inspect
import json
import os
import sys
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from itertools import chain
from pathlib import Path
from types import CodeType
from typing import TYPE_CHECKING, Any

from coterie.engine.functions.location import PACKAGE_DIR_NAMES, is_interactive, unwrap_task
from coterie.source.mentions import Mention, find_in_script
from coterie.source.missing_files import MissingFiles
from coterie.source.selection import Selection
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from coterie.client.run_secrets import RunSecrets


@dataclass(frozen=True, slots=True)
class MapSources:
    """`functions` are those that are mapped, and `arguments` what they get, as far as that is known."""

    include: Sequence[str] = ()
    exclude: Sequence[str] = ()
    functions: Sequence[Callable[..., Any]] = ()
    arguments: Sequence[Any] = ()
    discard: Sequence[str] = ()
    has_volumes: bool = False
    secrets: "RunSecrets | None" = None

    def pack(self, root: Path, tar: Path) -> tuple[Selection, tuple[str, ...]]:
        """Also return the files that are left out although they were selected. Raise UserError."""
        selection = Selection(root.resolve(), self.exclude, included=self.include)
        try:
            added = selection.match_included()
        except UserError as error:
            raise UserError(error.message.replace("--include", "include"), _translate(error.hint)) from None
        skipped = selection.pack(tar, selection.select(selection.sources, added), added).skipped
        # A function can name the by-products that it writes, and a run in this process may have left them here.
        starts = {glob.escape(str(start)) for start in (root, Path.cwd())}
        covered = [path for start in starts for pattern in self.discard for path in glob.glob(f"{start}/{pattern}")]
        missing = MissingFiles(selection, covered=covered, has_volumes=self.has_volumes, format_option=_format_option)
        literals = chain.from_iterable(_find_literals(function, selection) for function in self.functions)
        missing.refuse(chain(literals, self._find_in_arguments()))
        if self.secrets is not None:
            hint = "remove the value from the file, or leave the file out with exclude=[...]"
            self.secrets.refuse_in_files((selection.root / name for name in selection.packed), hint)
        return selection, skipped

    def has_wanted_repository(self, root: Path) -> bool:
        return Selection(root.resolve(), self.exclude).has_wanted_repository()

    def _find_in_arguments(self) -> Iterator[Mention]:
        """A map can have many items, so only those that begin like a path in this directory count."""
        starts = set(os.listdir()) if self.arguments else set()
        texts = (str(value) for value in self.arguments if isinstance(value, str | Path))
        return (Mention(text) for text in texts if text.removeprefix("./").partition("/")[0] in starts)


def _translate(hint: str) -> str:
    return "pass its variables in secrets=[...] or env=[...]" if "--secret-file" in hint else hint


def _format_option(option: str, paths: Sequence[str]) -> str:
    if option == "secret-file":
        return "secrets=[...] with the names of its variables, and " + _format_option("exclude", paths)
    return f"{option}={json.dumps(paths, ensure_ascii=False)}"


def _find_literals(function: Any, selection: Selection) -> Iterator[Mention]:
    """A notebook has no file, so only the function's own literals count."""
    function = unwrap_task(function)
    function = inspect.unwrap(getattr(function, "func", function))
    module = getattr(function, "__module__", "")
    path = getattr(sys.modules.get(module), "__file__", None)
    if module == "__main__" and is_interactive():
        for text in _iter_strings(getattr(function, "__code__", None)):
            yield Mention(text, function.__name__, is_pattern="*" in text and any(map(str.isalnum, text)))
    elif path and selection.contains(os.path.realpath(path)) and PACKAGE_DIR_NAMES.isdisjoint(Path(path).parts):
        yield from find_in_script(os.path.relpath(path))


def _iter_strings(constant: object) -> Iterator[str]:
    if isinstance(constant, str) and constant:
        yield constant
    elif isinstance(constant, CodeType | tuple):
        for part in constant.co_consts if isinstance(constant, CodeType) else constant:
            yield from _iter_strings(part)
