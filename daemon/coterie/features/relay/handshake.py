"""The exchange that opens a relay stream: one line of JSON in each direction. The job's HTTP connection follows."""

from typing import Final, TypeVar

import trio
from pydantic import BaseModel, Field, ValidationError

from coterie_protocols.names import Cid, RunId

RELAY_SERVICE: Final = "relay"
LINE_BYTES_MAX: Final = 16 * 1024


class RelayRequest(BaseModel):
    """A request for the attempt that `claim` identifies. Without a `token`, it asks the relay to issue one.

    `is_supplied` is true if the job uses a GITHUB_TOKEN secret instead.
    """

    run: RunId
    claim: Cid
    permissions: dict[str, str]
    token: str = Field(default="", repr=False)
    is_supplied: bool = False
    reports_redirects: bool = False
    """Only a relay of 0.7.0 reads it, and needs it to be true."""


class RelayReply(BaseModel):
    """The reply to a request. `problem` is set if the request is denied."""

    problem: str = ""
    permissions: dict[str, str] = {}
    remote: str = ""
    serves_records: bool = False
    token: str = Field(default="", repr=False)
    """An installation token, if the relay has a GitHub App."""


Message = TypeVar("Message", bound=BaseModel)


async def send_message(stream: trio.abc.Stream, message: BaseModel) -> None:
    await stream.send_all(message.model_dump_json().encode() + b"\n")


async def receive_message(stream: trio.abc.Stream, kind: type[Message]) -> Message:
    """Read one message, after which the sender waits for an answer. Raise BrokenResourceError if it is invalid."""
    line = b""
    while not line.endswith(b"\n"):
        data = await stream.receive_some(LINE_BYTES_MAX)
        line += data
        if not data or len(line) > LINE_BYTES_MAX:
            raise trio.BrokenResourceError("the machine does not relay for jobs")
    try:
        return kind.model_validate_json(line)
    except ValidationError:
        raise trio.BrokenResourceError("invalid relay message") from None
