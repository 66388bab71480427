"""Carries the `error_history()` of an item to its next try, which may be on another machine."""

import json
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from coterie.engine.model import Json
from coterie.lists.executor_frames import RETRY_ERROR_CHARS_MAX

_TEXT_FIELDS: Final = ("detail", "message", "type")


def encode_error(body: Mapping[str, Json]) -> str:
    """Shorten the texts of a failure until it fits, starting with the traceback."""
    fields = dict(body)
    for name in _TEXT_FIELDS:
        while fields[name] and len(json.dumps(fields, ensure_ascii=False)) > RETRY_ERROR_CHARS_MAX:
            fields[name] = fields[name][: len(fields[name]) // 2]
    return json.dumps(fields, ensure_ascii=False)


def decode_errors(step: str, texts: Iterable[str]) -> Iterator[Mapping[str, Json]]:
    for text in texts:
        try:
            body = json.loads(text)
        except ValueError:  # the pilot has masked a secret that was part of the syntax, or has cut the result
            continue
        yield {"step": step, "at_ms": body["ended_ms"], **body}
