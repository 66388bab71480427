"""The parts of git's smart HTTP protocol that the relay reads and writes. Source: gitprotocol-pack(5)."""

import re
from dataclasses import dataclass
from typing import IO, Final

from coterie_protocols.errors import BadMessage

FLUSH: Final = b"0000"
UPDATES_MAX: Final = 100
LINES_MAX: Final = 10_000
_ID: Final = "[0-9a-f]{40}|[0-9a-f]{64}"
_UPDATE: Final = re.compile(rf"({_ID}) ({_ID}) ([^\x00-\x20\x7f]+)")
_SHALLOW: Final = re.compile(rf"shallow (?:{_ID})")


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


def encode_line(data: bytes) -> bytes:
    return b"%04x" % (len(data) + 4) + data


def read_push_request(body: IO[bytes]) -> PushRequest:
    """Read the commands of a push, leaving `body` at the start of the pack. Raise BadMessage if they are invalid."""
    updates: list[RefUpdate] = []
    capabilities: list[str] = []
    for _ in range(LINES_MAX):
        line = _read_line(body)
        if line is None:
            return PushRequest(tuple(updates), tuple(capabilities))
        command, _separator, features = line.partition("\0")
        capabilities += features.split()
        if match := _UPDATE.fullmatch(command):
            old, new = (id_ if id_.strip("0") else "" for id_ in match.group(1, 2))
            updates.append(RefUpdate(match[3], old, new))
        elif not _SHALLOW.fullmatch(command):
            raise BadMessage("the push has an unsupported command; signed pushes are not supported")
        if len(updates) > UPDATES_MAX:
            break
    raise BadMessage(f"a job may update at most {UPDATES_MAX} refs in one push")


def _read_line(body: IO[bytes]) -> str | None:
    prefix = body.read(4)
    if prefix == FLUSH:
        return None
    if not re.fullmatch(rb"[0-9a-f]{4}", prefix) or int(prefix, 16) <= len(prefix):
        raise BadMessage("the push is not in git's packet format")
    try:
        return body.read(int(prefix, 16) - len(prefix)).decode().removesuffix("\n")
    except UnicodeDecodeError:
        raise BadMessage("the names of the pushed refs are not valid UTF-8") from None


def encode_report(push: PushRequest, problem: str = "") -> bytes:
    """Return the report that accepts every update, or rejects each one with `problem`."""
    reason = " ".join(problem.split())
    lines = ["unpack ok", *(f"ng {update.ref} {reason}" if reason else f"ok {update.ref}" for update in push.updates)]
    packets = [*(encode_line(f"{line[:4000]}\n".encode()) for line in lines), FLUSH]
    if "side-band-64k" not in push.capabilities:
        return b"".join(packets)
    return b"".join(encode_line(b"\1" + packet) for packet in packets) + FLUSH
