"""The protobuf encoding of the cache service's calls, used by third-party clients such as sccache.

Source: actions/toolkit, packages/cache/src/generated/results/api/v1/cache.ts; twitchtv.github.io/twirp/docs/spec_v7.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from coterie_protocols.errors import BadMessage
from coterie_protocols.formats.protobuf import encode_varint, iter_fields_untrusted, prefix_with_length

PROTOBUF: Final = "application/protobuf"
_STRING_WIRE_TYPE: Final = 2
"""The protobuf wire type of strings. Integers have wire type 0."""


@dataclass(frozen=True, slots=True)
class _CallSchema:
    """The field numbers of a call's request and response. All request fields are strings.

    `repeated` names the repeated fields. Unlisted fields, such as the caller's repository metadata, are ignored.
    """

    request_fields: Mapping[int, str]
    response_fields: Mapping[str, int]
    repeated: frozenset[str] = frozenset()


_SCHEMAS: Final = {
    "CacheService/CreateCacheEntry": _CallSchema(
        {2: "key", 3: "version"}, {"ok": 1, "signed_upload_url": 2, "message": 3}
    ),
    "CacheService/FinalizeCacheEntryUpload": _CallSchema(
        {2: "key", 4: "version"}, {"ok": 1, "entry_id": 2, "message": 3}
    ),
    "CacheService/GetCacheEntryDownloadURL": _CallSchema(
        {2: "key", 3: "restore_keys", 4: "version"},
        {"ok": 1, "signed_download_url": 2, "matched_key": 3},
        frozenset({"restore_keys"}),
    ),
}


def read_call_untrusted(call: str, data: bytes) -> dict[str, Any]:
    """Decode a request into the same form as its JSON encoding. Raise BadMessage if it is invalid or unknown."""
    schema = _get_schema(call)
    request: dict[str, Any] = {name: [] for name in schema.repeated}
    for number, value in iter_fields_untrusted(data):
        name = schema.request_fields.get(number)
        if name is None or not isinstance(value, bytes):
            continue
        text = value.decode("utf-8", "replace")
        if name in schema.repeated:
            request[name].append(text)
        else:
            request[name] = text
    return request


def encode_response(call: str, response: Mapping[str, Any]) -> bytes:
    """Encode a response. Integers that are strings in JSON are encoded as varints."""
    numbers, encoded = _get_schema(call).response_fields, b""
    for name, value in response.items():
        if isinstance(value, bool) or name == "entry_id":
            encoded += encode_varint(numbers[name] << 3) + encode_varint(int(value))
        else:
            encoded += encode_varint(numbers[name] << 3 | _STRING_WIRE_TYPE) + prefix_with_length(str(value).encode())
    return encoded


def _get_schema(call: str) -> _CallSchema:
    if call not in _SCHEMAS:
        raise BadMessage(f"{call} supports only JSON")
    return _SCHEMAS[call]
