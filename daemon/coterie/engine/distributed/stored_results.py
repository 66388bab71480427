"""The artifacts that hold the results of a distributed run. See SPEC.md section 7.11."""

import json
from collections.abc import Container, Iterator, Sequence
from dataclasses import asdict, dataclass
from typing import Any, Final, Literal

from coterie.engine.distributed.division import Division, name_batch
from coterie.engine.functions.archives import Archives, create_artifact
from coterie.engine.functions.messages import encode_json_bytes

RESULT_MEMBER: Final = "result.json"
JOURNAL_MEMBER: Final = "journal.jsonl"
RETURNED_ARTIFACT: Final = "workflow.returned"
"""Has the results that a workflow returns, by step, if one job runs all steps."""
_DIVISION_MEMBER: Final = "division.json"


@dataclass(frozen=True, slots=True)
class ItemRow:
    """The outcome of an item. A `tolerated` one has failed with `continue_on_error`, so its result is None."""

    index: int
    state: Literal["completed", "tolerated", "failed", "unfinished"]
    result: Any = None
    error: str = ""

    def to_line(self) -> bytes:
        outcome = {"result": self.result} if self.state == "completed" else {"error": self.error}
        return encode_json_bytes({"index": self.index, "state": self.state, **outcome}) + b"\n"


def parse_journal(data: bytes) -> list[ItemRow]:
    """Return the rows of a batch's journal. A save can end within a line, which then does not count."""
    *lines, _ = data.split(b"\n")
    return [ItemRow(**json.loads(line)) for line in lines]


def name_journal(step: str, batch: int) -> str:
    return f"{step}.batch-{name_batch(batch)}"


def name_files(owner: str) -> str:
    return f"{owner}.files"


def name_items(step: str) -> str:
    return f"{step}.items"


def encode_items(items: Sequence[Any], division: Division) -> Iterator[tuple[str, bytes]]:
    """Yield the names and contents of the files in the artifact of a map's items."""
    yield _DIVISION_MEMBER, json.dumps(asdict(division)).encode()
    for batch in range(len(division.sizes)):
        yield f"{name_batch(batch)}.json", encode_json_bytes([items[index] for index in division.list_indexes(batch)])


def store_result(artifact: str, data: bytes) -> None:
    with create_artifact(artifact) as archive:
        archive.writestr(RESULT_MEMBER, data)


@dataclass(frozen=True, slots=True)
class StoredMap:
    """The items of a divided map, and the journals of its batches. The methods raise UserError."""

    archives: Archives
    step: str

    @property
    def items_artifact(self) -> str:
        return name_items(self.step)

    def store_items(self, items: Sequence[Any], division: Division) -> None:
        with create_artifact(self.items_artifact) as archive:
            for name, content in encode_items(items, division):
                archive.writestr(name, content)

    def read_division(self) -> Division:
        return Division(**json.loads(self.archives.read(self.items_artifact, _DIVISION_MEMBER)))

    def read_items(self, batch: int) -> list[Any]:
        return list(json.loads(self.archives.read(self.items_artifact, f"{name_batch(batch)}.json")))

    def read_rows(self, artifacts: Container[str]) -> Iterator[ItemRow]:
        """Yield exactly one row for each item, in the order of the input, given the names of the run's artifacts."""
        division = self.read_division()
        for batch in range(len(division.sizes)):
            name = name_journal(self.step, batch)
            data = self.archives.read(name, JOURNAL_MEMBER) if name in artifacts else b""
            rows = {row.index: row for row in parse_journal(data)}
            for index in division.list_indexes(batch):
                yield rows.get(index) or ItemRow(index, "unfinished", error=f"batch {name_batch(batch)} did not finish")
