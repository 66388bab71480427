"""Feeds the engine with files and documents of users: it takes them, or refuses them with a UserError."""

import json
from collections.abc import Callable
from pathlib import Path

from coterie.engine.executor.plan_cache import build_validated_plan
from coterie.engine.files.reader import read_workflow_text
from coterie.engine.planning.spec_document import spec_from_json, spec_to_bytes
from coterie.system.input_files import is_engine_file
from coterie_protocols.errors import UserError

EXAMPLES = Path(__file__).resolve().parents[2] / "config" / "examples"


def file(data: bytes) -> None:
    """The text of a workflow file."""
    text = data.decode("utf-8", "replace")
    is_engine_file(text)
    read_workflow_text(text, "fuzzed.yml")


def document(data: bytes) -> None:
    """A document from the control socket: what is taken is planned, and means the same when it is written and read."""
    try:
        decoded = json.loads(data)
    except (ValueError, RecursionError):
        return
    spec = spec_from_json(decoded)
    assert spec_from_json(json.loads(spec_to_bytes(spec))) == spec
    build_validated_plan(spec)


TARGETS: tuple[Callable[[bytes], None], ...] = (file, document)


def corpus() -> list[bytes]:
    """The example files and their documents."""
    texts = [path.read_text() for path in sorted(EXAMPLES.glob("*.yml"))]
    ours = [text for text in texts if is_engine_file(text)]
    documents = [spec_to_bytes(read_workflow_text(text, "example.yml")) for text in ours]
    return [*(text.encode() for text in ours), *documents]


def try_all(data: bytes) -> None:
    """Every target; UserError is an answer."""
    for target in TARGETS:
        try:
            target(data)
        except UserError:
            continue
