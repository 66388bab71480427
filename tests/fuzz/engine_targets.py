"""Fuzz targets for engine files and documents. Each must accept its input or raise UserError."""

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
    """Parse the text of a workflow file."""
    text = data.decode("utf-8", "replace")
    is_engine_file(text)
    read_workflow_text(text, "fuzzed.yml")


def document(data: bytes) -> None:
    """Parse a control socket document, and check that an accepted one round-trips and can be planned."""
    try:
        decoded = json.loads(data)
    except (ValueError, RecursionError):
        return
    spec = spec_from_json(decoded)
    assert spec_from_json(json.loads(spec_to_bytes(spec))) == spec
    build_validated_plan(spec)


TARGETS: tuple[Callable[[bytes], None], ...] = (file, document)


def corpus() -> list[bytes]:
    """Return the example files and their JSON documents."""
    texts = [path.read_text() for path in sorted(EXAMPLES.glob("*.yml"))]
    engine_texts = [text for text in texts if is_engine_file(text)]
    documents = [spec_to_bytes(read_workflow_text(text, "example.yml")) for text in engine_texts]
    return [*(text.encode() for text in engine_texts), *documents]


def try_all(data: bytes) -> None:
    """Run every target, ignoring UserError."""
    for target in TARGETS:
        try:
            target(data)
        except UserError:
            continue
