"""Reads the results of a distributed run. They come from other machines, so nothing here unpickles them."""

import atexit
import json
import shutil
import tempfile
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from functools import cached_property, partial
from pathlib import Path
from typing import Any, Literal

from coterie.client.calls.client import Client
from coterie.client.list_source import DaemonList
from coterie.client.received_values import ValueReceiver
from coterie.engine.distributed.stored_results import RESULT_MEMBER, RETURNED_ARTIFACT
from coterie.engine.functions.archives import Archives
from coterie.engine.queue.item_results import UNFINISHED, iter_results
from coterie.lists.batches import iter_batches
from coterie.lists.plan import ITEMS_MEMBER, Item, name_list
from coterie_protocols.errors import UserError


@dataclass(frozen=True, slots=True)
class ItemResult:
    """One item of a distributed map, as `Run.items` returns it.

    `index` and `input` identify it. `result` is None unless its `state` is "completed". `error` is its last error.
    """

    index: int
    input: Any
    state: Literal["completed", "failed", "unfinished"]
    result: Any
    error: str


class ResultReader:
    """Returns results as `ValueReceiver.to_json` does. The methods raise UserError if a result is unavailable."""

    def __init__(self, calls: Client, run: str, on_problem: Callable[[str], None] | None = None) -> None:
        self._on_problem = on_problem
        self._calls = calls
        self._run = run
        self._downloads: dict[str, Path] = {}

    def read_result(self, outputs: Mapping[str, str]) -> Any:
        """Return the result of a completed step, given the outputs of its job."""
        artifact = outputs.get("artifact")
        if artifact:
            return self._convert(json.loads(self.archives.read(artifact, RESULT_MEMBER)))
        return self._convert(json.loads(outputs.get("value") or outputs.get("result") or "null"))

    def read_returned(self) -> Mapping[str, Any]:
        """Return the results that the workflow returns, by step, if one job has run all steps."""
        if RETURNED_ARTIFACT not in self._list_artifacts():
            raise UserError("the run has not stored the workflow's value", "submit or register the workflow again")
        return dict(self.read_result({"artifact": RETURNED_ARTIFACT}))

    def read_items(self, step: str, dispatcher: str | None) -> Iterator[ItemResult]:
        """`dispatcher` is None for a map that an earlier release has run in batches."""
        artifacts = self._list_artifacts()
        if name_list(step) not in artifacts:
            raise UserError(f"the run has no items for {step!r}", "name a map that has started, with placement 'job'")
        return self._read_batches(step, artifacts) if dispatcher is None else self._read_queue(dispatcher)

    def _read_queue(self, dispatcher: str) -> Iterator[ItemResult]:
        lines = self.archives.read(name_list(dispatcher), ITEMS_MEMBER).splitlines()
        for index, record, data in iter_results(DaemonList(self._calls, self._run, dispatcher), len(lines), []):
            item = self._convert(json.loads(Item.decode(lines[index]).text))
            if record is None:
                yield ItemResult(index, item, "unfinished", None, UNFINISHED)
            elif record.row.error:
                yield ItemResult(index, item, "failed", None, record.row.error)
            else:
                yield ItemResult(index, item, "completed", self._convert(json.loads(data)), "")

    def _read_batches(self, step: str, artifacts: set[str]) -> Iterator[ItemResult]:
        for batch in iter_batches(step, artifacts, self.archives.read):
            for item, row in zip(batch.items, batch.rows, strict=True):
                state = "failed" if row.state == "tolerated" else row.state
                yield ItemResult(row.index, self._convert(item), state, self._convert(row.result), row.error)

    def _convert(self, document: Any) -> Any:
        return self._receiver.to_json(document)

    def _list_artifacts(self) -> set[str]:
        return self._calls.list_stored_artifacts(self._run)

    @cached_property
    def _directory(self) -> Path:
        directory = tempfile.mkdtemp(prefix="coterie-results-")
        atexit.register(shutil.rmtree, directory, ignore_errors=True)  # the caller can keep a path, but not its File
        return Path(directory)

    @cached_property
    def archives(self) -> Archives:
        return Archives(self._download, self._directory / "files", partial(DaemonList, self._calls, self._run))

    @cached_property
    def _receiver(self) -> ValueReceiver:
        return ValueReceiver(self.archives, on_problem=self._on_problem)

    def _download(self, artifact: str) -> Path:
        if artifact not in self._downloads:
            path = self._directory / f"{len(self._downloads)}.zip"
            with path.open("wb") as file:
                file.writelines(self._calls.artifact(self._run, artifact))
            self._downloads[artifact] = path
        return self._downloads[artifact]
