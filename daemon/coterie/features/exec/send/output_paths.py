"""Gives each `--output` directory a place in the job, and leads the paths of the user's machine there."""

import os
import re
from collections.abc import Collection, Iterable, Sequence
from functools import lru_cache
from itertools import accumulate, chain
from typing import Final

from coterie.features.exec.options import name_output
from coterie.features.exec.placeholders import PATH_IN_ARGUMENT, Template, redirect
from coterie.source.relative_paths import is_within
from coterie_protocols.errors import UserError

RESOLVED_PATHS_MAX: Final = 4096
_START_OF_PATH: Final = re.compile(r'(^|["=])(/|\.\.)')
"""In a line, or in a value of a row."""


def rewrite_arguments(arguments: Sequence[str], outputs: Collection[str]) -> list[str]:
    """Point the arguments that lie below an output directory to the job's."""
    aliases = _find_aliases(arguments, outputs)
    return [redirect(argument, aliases) for argument in arguments]


def refuse_output_path(text: str, outputs: Collection[str], script: str) -> None:
    """Refuse a path that was not rewritten, and leads to an output directory which has another name in the job."""
    if "\0" in text or not text.startswith(("/", "..")):
        return
    if is_within(os.path.realpath(text), filter(os.path.isabs, outputs)):
        raise UserError(
            f"{script or 'an argument'} has the path {text} inside it, but --output has another path in the job",
            "pass the path as a separate argument, which is rewritten",
        )


def find_item_aliases(template: Template, items: Iterable[str], outputs: Collection[str]) -> dict[str, str]:
    """Return the aliases that the job needs for the paths which items supply, such as a column of destinations."""
    if not outputs:
        return {}
    suspects = ((position, item) for position, item in enumerate(items) if _START_OF_PATH.search(item))
    filled = (template.fill(item, position).arguments for position, item in suspects)
    return _find_aliases(chain.from_iterable(filled), outputs)


def _find_aliases(arguments: Iterable[str], outputs: Collection[str]) -> dict[str, str]:
    names = {os.path.abspath(output): name_output(output) for output in outputs}
    resolve = lru_cache(maxsize=RESOLVED_PATHS_MAX)(os.path.realpath)
    aliases: dict[str, str] = {}
    for match in filter(None, map(PATH_IN_ARGUMENT.fullmatch, arguments if outputs else ())):
        for prefix in accumulate(match["path"].split("/"), "{}/{}".format):
            if name := names.get(resolve(prefix or "/")):
                aliases[prefix] = name
                break
    return aliases
