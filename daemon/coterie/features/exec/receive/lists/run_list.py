"""Reads the plan and the recipe of a run's list, which few deliveries need."""

from functools import cached_property
from pathlib import Path
from tempfile import TemporaryFile
from zipfile import ZipFile

from coterie.features.items.recipe import Recipe
from coterie.lists.fields import parse_json_untrusted
from coterie.lists.plan import PLAN_MEMBER
from coterie.lists.reading import ListReader, ListSource


class RunList:
    """Use it once the `reader` has a result. The properties raise UserError, OSError, or as a damaged zip does."""

    def __init__(self, source: ListSource, reader: ListReader, scratch: Path) -> None:
        self._source = source
        self._reader = reader
        self._scratch = scratch

    @property
    def recipe(self) -> Recipe | None:
        return self._content[0]

    @property
    def is_grouped(self) -> bool:
        return self._content[1]

    @cached_property
    def _content(self) -> tuple[Recipe | None, bool]:
        blob = self._reader.header["list_blob"]
        if not blob:  # a list of 0.7.0
            return None, False
        with TemporaryFile(dir=self._scratch) as file:
            file.writelines(self._source.iter_blob(blob))
            with ZipFile(file) as archive:
                plan = parse_json_untrusted(archive.read(PLAN_MEMBER))
                return Recipe.read_untrusted(archive), bool(plan["is_grouped"])
