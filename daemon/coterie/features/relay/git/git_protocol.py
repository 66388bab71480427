"""The parts of git's smart HTTP protocol that the relay reads and writes. Source: gitprotocol-pack(5)."""

import io
import re
from dataclasses import dataclass
from typing import IO, Final

from coterie_protocols.errors import BadMessage
from coterie_protocols.formats.commit_ids import COMMIT_ID

FLUSH: Final = b"0000"
UPDATES_MAX: Final = 100
LINES_MAX: Final = 10_000
REF_CHARS_MAX: Final = 1024
TOO_MANY_UPDATES: Final = f"a job may update at most {UPDATES_MAX} refs in one push; split it into several"
_UPDATE: Final = re.compile(rf"({COMMIT_ID}) ({COMMIT_ID}) ([^\x00-\x20\x7f]+)")
_SHALLOW: Final = re.compile(rf"shallow ({COMMIT_ID})")
_KNOWN_CAPABILITY: Final = re.compile(
    r"report-status(?:-v2)?|side-band-64k|quiet|atomic|(?:object-format|agent)=[!-~]+"
)


@dataclass(frozen=True, slots=True)
class RefUpdate:
    """A change of a ref. `old` is empty if the ref is created, and `new` is empty if it is deleted."""

    ref: str
    old: str
    new: str


@dataclass(frozen=True, slots=True)
class PushRequest:
    """The commands of a push."""

    updates: tuple[RefUpdate, ...]
    capabilities: tuple[str, ...]
    shallow: tuple[str, ...] = ()
    """The commits at which the client's history ends."""

    def has_capability(self, name: str) -> bool:
        return any(capability.partition("=")[0] == name for capability in self.capabilities)


def encode_line(data: bytes) -> bytes:
    return b"%04x" % (len(data) + 4) + data


def read_push_request(body: IO[bytes]) -> PushRequest:
    """Read the commands of a push, leaving `body` at the start of the pack. Raise BadMessage if they are invalid."""
    updates: list[RefUpdate] = []
    capabilities: tuple[str, ...] = ()
    shallow: list[str] = []
    for _ in range(LINES_MAX):
        line = _read_line(body)
        if line is None:
            return PushRequest(tuple(updates), capabilities, tuple(shallow))
        command, _separator, features = line.partition("\0")
        if match := _SHALLOW.fullmatch(line):
            shallow.append(match[1])
        elif (match := _UPDATE.fullmatch(command)) and not (features and updates):
            old, new = (id_ if id_.strip("0") else "" for id_ in match.group(1, 2))
            if len(match[1]) != len(match[2]) or len(match[3]) > REF_CHARS_MAX:
                raise BadMessage("the push has an invalid command")
            if not old and not new:
                raise BadMessage(f"cannot delete {match[3]}, which does not exist")
            capabilities += tuple(features.split())
            updates.append(RefUpdate(match[3], old, new))
        else:
            raise BadMessage("the push has an unsupported command; signed pushes are not supported")
    raise BadMessage(TOO_MANY_UPDATES)


def encode_push_request(push: PushRequest) -> bytes:
    """Return the commands of a push with only the known capabilities. They are never longer than those received."""
    features = " ".join(filter(_KNOWN_CAPABILITY.fullmatch, push.capabilities))
    lines = [f"shallow {id_}" for id_ in push.shallow]
    for index, update in enumerate(push.updates):
        absent = "0" * len(update.old or update.new)
        suffix = f"\0{features}" if features and not index else ""
        lines.append(f"{update.old or absent} {update.new or absent} {update.ref}{suffix}")
    return b"".join(encode_line(line.encode()) for line in lines) + FLUSH


def _read_packet(body: IO[bytes]) -> bytes | None:
    prefix = body.read(4)
    if prefix == FLUSH:
        return None
    if not re.fullmatch(rb"[0-9a-f]{4}", prefix) or int(prefix, 16) <= len(prefix):
        raise BadMessage("the push is not in git's packet format")
    data = body.read(size := int(prefix, 16) - len(prefix))
    if len(data) < size:
        raise BadMessage("the push is incomplete")
    return data


def _read_line(body: IO[bytes]) -> str | None:
    if (data := _read_packet(body)) is None:
        return None
    try:
        return data.decode().removesuffix("\n")
    except UnicodeDecodeError:
        raise BadMessage("the names of the pushed refs are not valid UTF-8") from None


def find_rejected_refs(push: PushRequest, answer: bytes) -> set[str] | None:
    """Return the refs that the server's report rejects, or None unless `answer` contains a complete report."""
    body = io.BytesIO(answer)
    try:
        if "side-band-64k" in push.capabilities:
            packets = iter(lambda: _read_packet(body), None)
            report = io.BytesIO(b"".join(packet[1:] for packet in packets if packet.startswith(b"\1")))
        else:
            report = body
        lines = list(iter(lambda: _read_packet(report), None))
    except BadMessage:
        return None
    return {line.split(b" ", 2)[1].decode(errors="replace") for line in lines if line.startswith(b"ng ")}


def encode_error(problem: str) -> bytes:
    """Return the message with which a server aborts a push whose commands it cannot read."""
    return encode_line(f"\3{problem[:4000]}\n".encode()) + FLUSH


def encode_report(push: PushRequest, problem: str = "") -> bytes:
    """Return the report that accepts every update, or rejects each one with `problem`."""
    reason = " ".join(problem.split())
    lines = ["unpack ok", *(f"ng {update.ref} {reason}" if reason else f"ok {update.ref}" for update in push.updates)]
    packets = [*(encode_line(f"{line[:4000]}\n".encode()) for line in lines), FLUSH]
    if "side-band-64k" not in push.capabilities:
        return b"".join(packets)
    return b"".join(encode_line(b"\1" + packet) for packet in packets) + FLUSH
