"""The types of the settings: what a value must look like, and the error when it does not."""

import os
import re
from collections.abc import Callable, Mapping
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from pathlib import Path
from typing import Annotated, Final, Literal, cast
from urllib.parse import urlsplit

from pydantic import AfterValidator, BaseModel, BeforeValidator, Field, TypeAdapter, ValidationError
from pydantic_settings import NoDecode

from coterie.formats.quantities import size_bytes
from coterie.system.locations import SOCKET_PATH_BYTES_MAX

ITEMS_MAX: Final = 16
ANYONE: Final = "anyone"
NAME_CHARS_MAX: Final = 64
ACTION_OVERRIDES_MAX: Final = 1_000
_YES_OR_NO: Final = TypeAdapter(bool)
_ADDRESS = re.compile(r"/(?P<kind>ip4|ip6|dns|dns4|dns6)/(?P<host>[^/]+)/tcp/(?P<port>\d{1,5})(|/ws|/wss|/tls/ws)")
_PEER_ADDRESS = re.compile(r"(/dnsaddr/[^/]+|/(ip4|ip6|dns|dns4|dns6)/[^/]+/.+)/p2p/[1-9A-HJ-NP-Za-km-z]{20,100}")
_DNS_SERVER = re.compile(r"(?P<host>[0-9.]+|\[[0-9a-fA-F:]+\])(:(?P<port>\d{1,5}))?")
_LISTENED = re.compile(r"(?P<host>[0-9.]+|\[[0-9a-fA-F:]+\]|localhost):(?P<port>\d{1,5})")
_PORT_MAX: Final = 65_535
_ACTION = re.compile(r"[^/@\s]+/[^/@\s]+@[^@\s]+")
_GIT_ADDRESS = re.compile(r"(https?|ssh|git|file)://")
_PEER_ID = re.compile(r"((12D3KooW|Qm)[1-9A-HJ-NP-Za-km-z]{44}|16Uiu2HA[1-9A-HJ-NP-Za-km-z]{45})")
"""Peer ids by keys of Ed25519, of RSA and the like, and of secp256k1."""
_LABEL = re.compile(r"[A-Za-z0-9][A-Za-z0-9._+:-]{0,63}")


def map_like(example: str) -> Callable[[object], object]:
    """Reads a setting that is a map with keys of its own; in the environment it stands as text."""

    def as_map(value: object) -> object:
        import yaml  # few settings are such maps

        try:
            value = yaml.safe_load(value) if isinstance(value, str) else value
        except yaml.YAMLError:
            value = None
        if not isinstance(value, dict | BaseModel):
            raise ValueError(f"must be a map like {example}")
        return cast("object", value)

    return as_map


def _no_bool(value: object) -> object:
    if isinstance(value, bool):
        raise ValueError("must be a number, not yes or no")
    return value


def _job_network(value: object) -> object:
    if value == "own":
        return value
    try:
        return _YES_OR_NO.validate_python(value)
    except ValidationError:
        raise ValueError(f"must be true, false or own, and is {value!r}") from None


def _split(value: object) -> object:
    if isinstance(value, str):
        return [item.strip() for item in value.split(",") if item.strip()]
    return value


def _absolute(path: Path) -> Path:
    whole = path.expanduser().absolute()
    return whole.resolve() if ".." in whole.parts else whole  # what lies below it is known by how its path begins


def _socket_path(path: Path) -> Path:
    length = len(os.fsencode(path))
    if length > SOCKET_PATH_BYTES_MAX:
        raise ValueError(f"{path} has {length} bytes; a Unix socket's path has at most {SOCKET_PATH_BYTES_MAX}")
    return path


def _address(text: str) -> str:
    found = _ADDRESS.fullmatch(text)
    if found is None:
        raise ValueError(f"`{text}` is neither TCP nor WebSocket; write it like /ip4/192.0.2.7/tcp/7411 or .../ws")
    if found["kind"] == "ip4":
        IPv4Address(found["host"])
    if found["kind"] == "ip6":
        IPv6Address(found["host"])
    if int(found["port"]) > 65535:
        raise ValueError(f"`{text}`: there is no port {found['port']}")
    return text


def _listen_address(text: str) -> str:
    if _address(text).startswith("/dns"):
        raise ValueError(f"`{text}`: one can listen on addresses of this machine only, not on names")
    if text.endswith(("/wss", "/tls/ws")):
        raise ValueError(f"`{text}`: listen without TLS, on .../ws, and let a web server with a certificate pass it on")
    return text


def _peer_address(text: str) -> str:
    if not _PEER_ADDRESS.fullmatch(text):
        raise ValueError(f"`{text}` names no peer; write it like /ip4/192.0.2.7/tcp/7411/p2p/12D3KooW…")
    return text


def _blob_reader(text: str) -> str:
    if text != ANYONE and not _PEER_ID.fullmatch(text):
        raise ValueError(f"`{text}` is neither a peer's id, like 12D3KooW…, nor `{ANYONE}`")
    return text


def _denied(text: str) -> str:
    if _PEER_ID.fullmatch(text):
        return text
    try:
        return str(ip_network(text, strict=False))
    except ValueError:
        raise ValueError(f"`{text}` is neither an IP address, nor a range like 192.0.2.0/24, nor a peer's id") from None


def _dns_server(text: str) -> str:
    found = _DNS_SERVER.fullmatch(text)
    if found is None or int(found["port"] or 53) > 65535:
        raise ValueError(f"`{text}` is no DNS server; write it like 192.0.2.53 or [2001:db8::53]:53")
    ip_address(found["host"].strip("[]"))
    return text


def _listened(text: str) -> str:
    found = _LISTENED.fullmatch(text)
    if text and (found is None or int(found["port"]) > _PORT_MAX):
        raise ValueError(f"`{text}` is no address to listen on; write it like 127.0.0.1:8099 or 0.0.0.0:8099")
    return text


def _label(text: str) -> str:
    if not _LABEL.fullmatch(text):
        raise ValueError(f"`{text}` is no label: letters, digits and . _ + : - and at most 64 of them")
    return text.lower()


def _amounts(value: object) -> object:
    """`cpu=4, memory=8GiB`, or the same as a mapping."""
    if isinstance(value, str):
        pairs = [item.partition("=") for item in value.split(",") if item.strip()]
        if not all(equals for _, equals, _ in pairs):
            raise ValueError("must be written like cpu=4,memory=8GiB")
        value = {name.strip(): amount.strip() for name, _, amount in pairs}
    if not isinstance(value, Mapping):
        return value
    return {str(name): _amount(amount) for name, amount in cast("Mapping[object, object]", value).items()}


def _amount(value: object) -> object:
    if isinstance(value, str):
        try:
            return float(value)
        except ValueError:
            return float(size_bytes(value))
    return _no_bool(value)


def _size(value: object) -> object:
    """Bytes, or a text such as 8GiB."""
    return value if value is None else size_bytes(value)


def _http_address(text: str) -> str:
    parts = urlsplit(text)
    if text and (parts.scheme not in ("http", "https") or not parts.hostname or parts.query or parts.fragment):
        raise ValueError(f"`{text}` is no address of a collector; write it like http://127.0.0.1:4318")
    return text.rstrip("/")


def _https_address(text: str) -> str:
    parts = urlsplit(text)
    if parts.scheme != "https" or not parts.hostname or parts.query or parts.fragment:
        raise ValueError(f"`{text}` is no address of a service; write it like https://icanhazip.com")
    return text


def _action_folders(value: object) -> object:
    """`owner/name@ref=folder, …`, or the same as a mapping."""
    if not isinstance(value, str):
        return value
    pairs = [item.rpartition("=") for item in value.split(",") if item.strip()]
    if not all(equals for _, equals, _ in pairs):
        raise ValueError("must be written like owner/name@ref=/a/folder")
    return {name.strip(): folder.strip() for name, _, folder in pairs}


def _action_name(text: str) -> str:
    if not _ACTION.fullmatch(text):
        raise ValueError(f"`{text}` names no version of an action; write it like owner/name@ref")
    return text


def _git_address(text: str) -> str:
    if text and not _GIT_ADDRESS.match(text):
        raise ValueError(f"`{text}` is no address of git repositories; write it like https://github.com")
    return text.rstrip("/")


def once(items: tuple[str, ...]) -> tuple[str, ...]:
    """The items without repetitions, in their order."""
    return tuple(dict.fromkeys(items))


JobNetwork = Annotated[bool | Literal["own"], BeforeValidator(_job_network)]
AbsolutePath = Annotated[Path, AfterValidator(_absolute)]
Folders = Annotated[tuple[AbsolutePath, ...], NoDecode, BeforeValidator(_split), Field(max_length=ITEMS_MAX)]
SocketPath = Annotated[Path, AfterValidator(_absolute), AfterValidator(_socket_path)]
ListenedPort = Annotated[str, AfterValidator(_listened)]
Name = Annotated[str, Field(min_length=1, max_length=NAME_CHARS_MAX, pattern=r"^[^\x00-\x1f\x7f-\x9f]+$")]
Whole = Annotated[int, BeforeValidator(_no_bool)]
Seconds = Annotated[float, BeforeValidator(_no_bool), Field(allow_inf_nan=False)]
Cores = Annotated[float, BeforeValidator(_no_bool), Field(allow_inf_nan=False)]
Size = Annotated[int, BeforeValidator(_size)]
Days = Annotated[float, BeforeValidator(_no_bool), Field(allow_inf_nan=False)]
Labels = Annotated[
    tuple[Annotated[str, AfterValidator(_label)], ...],
    NoDecode,
    BeforeValidator(_split),
    Field(max_length=ITEMS_MAX),
    AfterValidator(once),
]
Announced = Annotated[
    tuple[Annotated[str, AfterValidator(_address)], ...],
    NoDecode,
    BeforeValidator(_split),
    Field(max_length=ITEMS_MAX),
    AfterValidator(once),
]
Listened = Annotated[
    tuple[Annotated[str, AfterValidator(_listen_address)], ...],
    NoDecode,
    BeforeValidator(_split),
    Field(min_length=1, max_length=ITEMS_MAX),
    AfterValidator(once),
]
PeerAddresses = Annotated[
    tuple[Annotated[str, AfterValidator(_peer_address)], ...],
    NoDecode,
    BeforeValidator(_split),
    Field(max_length=4 * ITEMS_MAX),
    AfterValidator(once),
]
BlobReaders = Annotated[
    tuple[Annotated[str, AfterValidator(_blob_reader)], ...],
    NoDecode,
    BeforeValidator(_split),
    Field(max_length=ITEMS_MAX),
    AfterValidator(once),
]
DeniedPeers = Annotated[
    tuple[Annotated[str, AfterValidator(_denied)], ...],
    NoDecode,
    BeforeValidator(_split),
    Field(max_length=64 * ITEMS_MAX),
    AfterValidator(once),
]
HttpsAddresses = Annotated[
    tuple[Annotated[str, AfterValidator(_https_address)], ...],
    NoDecode,
    BeforeValidator(_split),
    Field(max_length=ITEMS_MAX),
    AfterValidator(once),
]
DnsServer = Annotated[str, AfterValidator(_dns_server)]
Amounts = Annotated[
    dict[
        Annotated[str, Field(min_length=1, max_length=NAME_CHARS_MAX)],
        Annotated[float, Field(ge=0, allow_inf_nan=False)],
    ],
    NoDecode,
    BeforeValidator(_amounts),
    Field(max_length=ITEMS_MAX),
]
HttpAddress = Annotated[str, AfterValidator(_http_address)]
ActionFolders = Annotated[
    dict[Annotated[str, AfterValidator(_action_name)], AbsolutePath],
    NoDecode,
    BeforeValidator(_action_folders),
    Field(max_length=ACTION_OVERRIDES_MAX),
]
GitAddress = Annotated[str, AfterValidator(_git_address)]
