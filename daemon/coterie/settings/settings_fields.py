"""The types of the settings, with their validators and error messages."""

import os
import re
from collections.abc import Callable, Mapping
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from pathlib import Path
from typing import Annotated, Final, Literal, cast
from urllib.parse import urlsplit

from pydantic import AfterValidator, BaseModel, BeforeValidator, Field, PlainSerializer, TypeAdapter, ValidationError
from pydantic_settings import NoDecode

from coterie.formats.hosts import is_loopback_host, parse_destination
from coterie.formats.quantities import parse_duration_s, parse_size_bytes
from coterie.system.locations import SOCKET_PATH_BYTES_MAX

ITEMS_MAX: Final = 16
ANYONE: Final = "anyone"
NAME_CHARS_MAX: Final = 64
ACTION_OVERRIDES_MAX: Final = 1_000
_BOOL_ADAPTER: Final = TypeAdapter(bool)
_ADDRESS = re.compile(r"/(?P<kind>ip4|ip6|dns|dns4|dns6)/(?P<host>[^/]+)/tcp/(?P<port>\d{1,5})(|/ws|/wss|/tls/ws)")
_PEER_ADDRESS = re.compile(r"(/dnsaddr/[^/]+|/(ip4|ip6|dns|dns4|dns6)/[^/]+/.+)/p2p/[1-9A-HJ-NP-Za-km-z]{20,100}")
_DNS_SERVER = re.compile(r"(?P<host>[0-9.]+|\[[0-9a-fA-F:]+\])(:(?P<port>\d{1,5}))?")
_HOST_PORT = re.compile(r"(?P<host>[0-9.]+|\[[0-9a-fA-F:]+\]|localhost):(?P<port>\d{1,5})")
_DAY_S: Final = 86_400
_PORT_MAX: Final = 65_535
_ACTION = re.compile(r"[^/@\s]+/[^/@\s]+@[^@\s]+")
_GIT_ADDRESS = re.compile(r"(https?|ssh|git|file)://")
_PEER_ID = re.compile(r"((12D3KooW|Qm)[1-9A-HJ-NP-Za-km-z]{44}|16Uiu2HA[1-9A-HJ-NP-Za-km-z]{45})")
"""Peer IDs derived from Ed25519, hashed (such as RSA) and secp256k1 keys."""
_LABEL = re.compile(r"[A-Za-z0-9][A-Za-z0-9._+:-]{0,63}")


def build_map_parser(example: str) -> Callable[[object], object]:
    """Return a validator for a map setting. A value from the environment is parsed as YAML."""

    def as_map(value: object) -> object:
        import yaml  # imported lazily: few settings are maps

        try:
            value = yaml.safe_load(value) if isinstance(value, str) else value
        except yaml.YAMLError:
            value = None
        if not isinstance(value, dict | BaseModel):
            raise ValueError(f"must be a map like {example}")
        return cast("object", value)

    return as_map


def _reject_bool(value: object) -> object:
    if isinstance(value, bool):
        raise ValueError("must be a number, not a boolean")
    return value


def _validate_variable_pattern(pattern: str) -> str:
    if not re.fullmatch(r"[A-Za-z_][\w*]*", pattern, re.ASCII):
        raise ValueError("expected the name of a variable, such as CCACHE_DIR or SCCACHE_*, without a value")
    return pattern


def _parse_seconds(value: object) -> object:
    """Parse a number of seconds or a duration such as 1.5h."""
    return parse_duration_s(value) if _has_unit(value) else _reject_bool(value)


def _parse_days(value: object) -> object:
    """Parse a number of days or a duration such as 2 weeks."""
    return parse_duration_s(value) / _DAY_S if _has_unit(value) else _reject_bool(value)


def _has_unit(value: object) -> bool:
    return isinstance(value, str) and re.fullmatch(r"\s*[0-9].*[a-zA-Z]\s*", value) is not None


def _parse_job_network(value: object) -> object:
    if value in ("own", "shared"):
        return value
    try:
        return _BOOL_ADAPTER.validate_python(value)
    except ValidationError:
        raise ValueError(f"must be true, false, own or shared; got {value!r}") from None


def _split(value: object) -> object:
    if isinstance(value, str):
        return [item.strip() for item in value.split(",") if item.strip()]
    return value


def _normalize_action_pattern(text: str) -> str:
    pattern = text.strip().lower().removeprefix("https://github.com/").rstrip("/")
    if "@" in pattern:
        raise ValueError(f"{text!r} names a version, but all versions are skipped; write {pattern.partition('@')[0]}")
    if not re.fullmatch(r"[\w.*-]+(/[\w.*-]+)+", pattern):
        raise ValueError(f"{text!r} is not an action; write it like codecov/codecov-action or codecov/*")
    return pattern


def _make_absolute(path: Path) -> Path:
    absolute = path.expanduser().absolute()
    return absolute.resolve() if ".." in absolute.parts else absolute  # containment is checked by path prefix


def _validate_socket_path(path: Path) -> Path:
    length = len(os.fsencode(path))
    if length > SOCKET_PATH_BYTES_MAX:
        raise ValueError(f"{path} is {length} bytes long; the limit for a Unix socket path is {SOCKET_PATH_BYTES_MAX}")
    return path


def _validate_address(text: str) -> str:
    match = _ADDRESS.fullmatch(text)
    if match is None:
        raise ValueError(
            f"invalid TCP or WebSocket address `{text}`: expected a value like /ip4/192.0.2.7/tcp/7411 or .../ws"
        )
    if match["kind"] == "ip4":
        IPv4Address(match["host"])
    if match["kind"] == "ip6":
        IPv6Address(match["host"])
    if int(match["port"]) > 65535:
        raise ValueError(f"`{text}`: invalid port {match['port']}")
    return text


def _validate_listen_address(text: str) -> str:
    if _validate_address(text).startswith("/dns"):
        raise ValueError(f"`{text}`: a listen address must be an IP address of this machine, not a DNS name")
    if text.endswith(("/wss", "/tls/ws")):
        raise ValueError(
            f"`{text}`: cannot listen with TLS; listen on .../ws behind a reverse proxy that terminates TLS"
        )
    return text


def _validate_peer_address(text: str) -> str:
    if not _PEER_ADDRESS.fullmatch(text):
        raise ValueError(f"invalid peer address `{text}`: expected a value like /ip4/192.0.2.7/tcp/7411/p2p/12D3KooW…")
    return text


def _validate_blob_reader(text: str) -> str:
    if text != ANYONE and not _PEER_ID.fullmatch(text):
        raise ValueError(f"`{text}` must be a peer ID, like 12D3KooW…, or `{ANYONE}`")
    return text


def _parse_deny_entry(text: str) -> str:
    if _PEER_ID.fullmatch(text):
        return text
    try:
        return str(ip_network(text, strict=False))
    except ValueError:
        raise ValueError(f"`{text}` must be an IP address, a range like 192.0.2.0/24, or a peer ID") from None


def _validate_dns_server(text: str) -> str:
    match = _DNS_SERVER.fullmatch(text)
    if match is None or int(match["port"] or 53) > 65535:
        raise ValueError(f"invalid DNS server `{text}`: expected a value like 192.0.2.53 or [2001:db8::53]:53")
    ip_address(match["host"].strip("[]"))
    return text


def _validate_host_port(text: str) -> str:
    match = _HOST_PORT.fullmatch(text)
    if text and (match is None or int(match["port"]) > _PORT_MAX):
        raise ValueError(f"invalid listen address `{text}`: expected a value like 127.0.0.1:8099 or 0.0.0.0:8099")
    return text


def _normalize_label(text: str) -> str:
    if not _LABEL.fullmatch(text):
        raise ValueError(f"invalid label `{text}`: use at most 64 letters, digits and the characters . _ + : -")
    return text.lower()


def _parse_amounts(value: object) -> object:
    """Parse `cpu=4, memory=8GiB` or an equivalent mapping."""
    if isinstance(value, str):
        pairs = [item.partition("=") for item in value.split(",") if item.strip()]
        if not all(equals for _, equals, _ in pairs):
            raise ValueError("must have the form cpu=4,memory=8GiB")
        value = {name.strip(): amount.strip() for name, _, amount in pairs}
    if not isinstance(value, Mapping):
        return value
    return {str(name): _parse_amount(amount) for name, amount in cast("Mapping[object, object]", value).items()}


def _parse_amount(value: object) -> object:
    if isinstance(value, str):
        try:
            return float(value)
        except ValueError:
            return float(parse_size_bytes(value))
    return _reject_bool(value)


def _parse_size(value: object) -> object:
    """Parse a number of bytes or a size such as 8GiB."""
    return value if value is None else parse_size_bytes(value)


def _validate_http_url(text: str) -> str:
    parts = urlsplit(text)
    if text and (parts.scheme not in ("http", "https") or not parts.hostname or parts.query or parts.fragment):
        raise ValueError(f"invalid collector URL `{text}`: expected a value like http://127.0.0.1:4318")
    return text.rstrip("/")


def _validate_https_url(text: str) -> str:
    parts = urlsplit(text)
    if parts.scheme != "https" or not parts.hostname or parts.query or parts.fragment:
        raise ValueError(f"invalid service URL `{text}`: expected a value like https://icanhazip.com")
    return text


def _parse_action_dirs(value: object) -> object:
    """Parse `owner/name@ref=directory, …` or an equivalent mapping."""
    if not isinstance(value, str):
        return value
    pairs = [item.rpartition("=") for item in value.split(",") if item.strip()]
    if not all(equals for _, equals, _ in pairs):
        raise ValueError("must have the form owner/name@ref=/a/directory")
    return {name.strip(): directory.strip() for name, _, directory in pairs}


def _validate_action_name(text: str) -> str:
    if not _ACTION.fullmatch(text):
        raise ValueError(f"invalid action `{text}`: expected owner/name@ref")
    return text


def _validate_git_url(text: str) -> str:
    if text and not _GIT_ADDRESS.match(text):
        raise ValueError(f"invalid Git server URL `{text}`: expected a value like https://github.com")
    return text.rstrip("/")


def _validate_destination(text: str) -> str:
    host, port = parse_destination(text)
    if is_loopback_host(host.partition("/")[0]) and not (port and host in ("localhost", "127.0.0.1/32")):
        raise ValueError(f"invalid destination `{text}`: list each loopback port, as in localhost:5432")
    return text


def is_loopback(address: str) -> bool:
    """Return whether HOST:PORT is a loopback address."""
    return is_loopback_host(address.rpartition(":")[0].strip("[]"))


def deduplicate(items: tuple[str, ...]) -> tuple[str, ...]:
    """Remove duplicates, preserving order."""
    return tuple(dict.fromkeys(items))


JobNetwork = Annotated[bool | Literal["own", "shared"], BeforeValidator(_parse_job_network)]
AbsolutePath = Annotated[Path, AfterValidator(_make_absolute)]
Directories = Annotated[tuple[AbsolutePath, ...], NoDecode, BeforeValidator(_split), Field(max_length=ITEMS_MAX)]
VariablePatterns = Annotated[
    tuple[Annotated[str, AfterValidator(_validate_variable_pattern)], ...],
    NoDecode,
    BeforeValidator(_split),
    Field(max_length=ITEMS_MAX),
]
Destinations = Annotated[
    tuple[Annotated[str, AfterValidator(_validate_destination)], ...],
    NoDecode,
    BeforeValidator(_split),
    Field(max_length=ITEMS_MAX),
]
SocketPath = Annotated[Path, AfterValidator(_make_absolute), AfterValidator(_validate_socket_path)]
HostPort = Annotated[str, AfterValidator(_validate_host_port)]
Name = Annotated[str, Field(min_length=1, max_length=NAME_CHARS_MAX, pattern=r"^[^\x00-\x1f\x7f-\x9f]+$")]
Integer = Annotated[int, BeforeValidator(_reject_bool)]
Seconds = Annotated[float, BeforeValidator(_parse_seconds), Field(allow_inf_nan=False)]
Cores = Annotated[float, BeforeValidator(_reject_bool), Field(allow_inf_nan=False)]
Size = Annotated[int, BeforeValidator(_parse_size)]
Days = Annotated[float, BeforeValidator(_parse_days), Field(allow_inf_nan=False)]
Labels = Annotated[
    tuple[Annotated[str, AfterValidator(_normalize_label)], ...],
    NoDecode,
    BeforeValidator(_split),
    Field(max_length=ITEMS_MAX),
    AfterValidator(deduplicate),
]
ActionPatterns = Annotated[
    tuple[Annotated[str, AfterValidator(_normalize_action_pattern)], ...],
    NoDecode,
    BeforeValidator(_split),
    Field(max_length=ITEMS_MAX),
]
AnnounceAddresses = Annotated[
    tuple[Annotated[str, AfterValidator(_validate_address)], ...],
    NoDecode,
    BeforeValidator(_split),
    Field(max_length=ITEMS_MAX),
    AfterValidator(deduplicate),
]
ListenAddresses = Annotated[
    tuple[Annotated[str, AfterValidator(_validate_listen_address)], ...],
    NoDecode,
    BeforeValidator(_split),
    Field(min_length=1, max_length=ITEMS_MAX),
    AfterValidator(deduplicate),
]
PeerAddresses = Annotated[
    tuple[Annotated[str, AfterValidator(_validate_peer_address)], ...],
    NoDecode,
    BeforeValidator(_split),
    Field(max_length=4 * ITEMS_MAX),
    AfterValidator(deduplicate),
]
BlobReaders = Annotated[
    tuple[Annotated[str, AfterValidator(_validate_blob_reader)], ...],
    NoDecode,
    BeforeValidator(_split),
    Field(max_length=ITEMS_MAX),
    AfterValidator(deduplicate),
]
DeniedPeers = Annotated[
    tuple[Annotated[str, AfterValidator(_parse_deny_entry)], ...],
    NoDecode,
    BeforeValidator(_split),
    Field(max_length=64 * ITEMS_MAX),
    AfterValidator(deduplicate),
]
HttpsAddresses = Annotated[
    tuple[Annotated[str, AfterValidator(_validate_https_url)], ...],
    NoDecode,
    BeforeValidator(_split),
    Field(max_length=ITEMS_MAX),
    AfterValidator(deduplicate),
]
DnsServer = Annotated[str, AfterValidator(_validate_dns_server)]
Amounts = Annotated[
    dict[
        Annotated[str, Field(min_length=1, max_length=NAME_CHARS_MAX)],
        Annotated[float, Field(ge=0, allow_inf_nan=False)],
    ],
    NoDecode,
    BeforeValidator(_parse_amounts),
    Field(max_length=ITEMS_MAX),
]
HttpAddress = Annotated[str, AfterValidator(_validate_http_url)]
ActionDirectories = Annotated[
    dict[Annotated[str, AfterValidator(_validate_action_name)], AbsolutePath],
    NoDecode,
    BeforeValidator(_parse_action_dirs),
    Field(max_length=ACTION_OVERRIDES_MAX),
]
HiddenText = Annotated[str, PlainSerializer(lambda text: "…" if text else ""), Field(repr=False)]
GitAddress = Annotated[str, AfterValidator(_validate_git_url)]
