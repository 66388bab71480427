"""The common part of the protocols for mapping ports: their interface, and how and when a gateway is asked."""

from collections.abc import AsyncGenerator, Callable, Generator, Iterable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from ipaddress import IPv4Address
from random import Random
from typing import Final, Protocol, TypeVar

import structlog
import trio

from coterie.network.report import MappingProtocol
from coterie_protocols.backoff import increase_backoff
from coterie_protocols.errors import BadMessage

log = structlog.get_logger(__name__)

UDP_PORT: Final = 5351
"""The port on which gateways listen for PCP and for NAT-PMP alike (RFC 6887, section 19.4)."""
ANSWER_BYTES_MAX: Final = 1100
"""The longest answer of PCP (RFC 6887, section 7); those of NAT-PMP are shorter."""

Answer = TypeVar("Answer")

RENEWAL_INTERVAL_S_MIN: Final = 4.0
"""RFC 6887, section 11.2.1."""


@dataclass(frozen=True, slots=True)
class Forwarded:
    """Connections to `host`:`outside_port` reach our TCP `port`, for `lifetime_s` from the answer on.

    `epoch_s` is how long the gateway has known its mappings; None where its protocol does not tell.
    """

    port: int
    host: IPv4Address
    outside_port: int
    lifetime_s: int
    epoch_s: int | None = None


@dataclass(frozen=True, slots=True)
class MappingRefused:
    """The gateway will not. `reason` follows "the router"."""

    reason: str


class NotForwarded(Exception):
    """The gateway forwards nothing by this protocol. The text, which follows its name, says why."""


class Mapper(Protocol):
    """Speaks a protocol with a gateway."""

    @property
    def protocol(self) -> MappingProtocol:
        """The name of the protocol."""
        ...

    async def forward(self, port: int, wanted_port: int, lifetime_s: int) -> Forwarded:
        """Has our TCP `port` forwarded, or renews that; `wanted_port` is a wish. Raises NotForwarded."""
        ...

    async def end(self, forwarded: Forwarded) -> None:
        """Takes it back. Raises NotForwarded if the gateway does not confirm."""
        ...


@dataclass(frozen=True, slots=True)
class GatewayLine:
    """A socket to which the gateway alone can send. `own_host` is our address on its side."""

    own_host: IPv4Address
    _socket: trio.socket.SocketType

    async def ask(
        self, request: bytes, decode_untrusted: Callable[[bytes], Answer | MappingRefused], waits_s: Iterable[float]
    ) -> Answer:
        """The first answer that `decode_untrusted` takes, asking again after each of `waits_s`. Raises NotForwarded."""
        for wait_s in waits_s:
            await self._socket.send(request)
            with trio.move_on_after(wait_s):
                answer = await self._answer(decode_untrusted)
                if isinstance(answer, MappingRefused):
                    raise NotForwarded(f"is refused: the router {answer.reason}")
                return answer
        raise NotForwarded("gets no answer")

    async def _answer(self, decode_untrusted: Callable[[bytes], Answer | MappingRefused]) -> Answer | MappingRefused:
        while True:
            data = await self._socket.recv(ANSWER_BYTES_MAX + 1)
            try:
                return decode_untrusted(data)
            except BadMessage as error:
                log.debug("invalid message from the gateway", reason=str(error))


@asynccontextmanager
async def line_to(gateway: IPv4Address) -> AsyncGenerator[GatewayLine]:
    """A line while the block runs, in which NotForwarded is raised if the gateway is out of reach or not listening."""
    with trio.socket.socket(trio.socket.AF_INET, trio.socket.SOCK_DGRAM) as socket:
        try:
            await socket.connect((str(gateway), UDP_PORT))
            yield GatewayLine(IPv4Address(socket.getsockname()[0]), socket)
        except ConnectionRefusedError:
            raise NotForwarded("is not spoken there") from None
        except OSError as error:
            raise NotForwarded(f"cannot be sent: {error.strerror}") from error


def retransmissions(first_s: float, patience_s: float, rng: Random) -> Generator[float]:
    """The waits for an answer after each request: each time twice as long, `patience_s` in all.

    Of RFC 6886, section 3.1, and RFC 6887, section 8.1.1, whose jitter of a tenth NAT-PMP does no harm.
    """
    wait_s = first_s
    while patience_s > 0:
        jittered_s = min(wait_s * rng.uniform(0.9, 1.1), patience_s)
        yield jittered_s
        patience_s -= jittered_s
        wait_s = increase_backoff(wait_s, first_s)


def renewal_in_s(left_s: float, rng: Random) -> float:
    """The time until the renewal of a mapping that is good for another `left_s`: between a half and five eighths of it.

    Asked again after each failure this gives the series of RFC 6887, section 11.2.1: 1/2, 3/4, 7/8 and so on.
    """
    return max(RENEWAL_INTERVAL_S_MIN, left_s * rng.uniform(1 / 2, 5 / 8))


@dataclass(frozen=True, slots=True)
class Epoch:
    """The time for which a gateway has known its mappings (`told_s`), as it said at `at` of a monotonic clock."""

    told_s: int
    at: float

    def continues_in(self, later: "Epoch") -> bool:
        """Has the gateway kept its mappings since? Two seconds and a sixteenth of the time are forgiven to its clock.

        The rule of RFC 6887, section 8.5, which is a little stricter than NAT-PMP's (RFC 6886, section 3.6).
        """
        if later.told_s < self.told_s - 1:
            return False
        ours_s, theirs_s = later.at - self.at, later.told_s - self.told_s
        return ours_s + 2 >= theirs_s * 15 / 16 and theirs_s + 2 >= ours_s * 15 / 16
