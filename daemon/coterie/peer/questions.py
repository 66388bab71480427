"""Requests from users to the replica that are waiting for a response."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field

import trio

from coterie_protocols.clock.ops import RunId
from coterie_protocols.effects import Answer
from coterie_protocols.errors import TryLater
from coterie_protocols.stimuli import Stimulus


@dataclass(slots=True)
class _Question:
    answered: trio.Event = field(default_factory=trio.Event)
    answer: Answer | None = None


class Questions:
    """The requests that are waiting for a response from the replica, each for at most `timeout_s`."""

    def __init__(self, deliver: Callable[[Stimulus], Awaitable[None]], timeout_s: float) -> None:
        self._deliver = deliver
        self._timeout_s = timeout_s
        self._open: dict[int, _Question] = {}
        self._last = 0

    @property
    def are_open(self) -> bool:
        """Whether any request is waiting for a response."""
        return bool(self._open)

    async def ask(self, build_stimulus: Callable[[int], Stimulus]) -> RunId | None:
        """Deliver a stimulus with a new request ID, and return the run in the response. Raise UserError on failure."""
        self._last += 1
        request_id = self._last
        pending = self._open[request_id] = _Question()
        try:
            with trio.fail_after(self._timeout_s):
                await self._deliver(build_stimulus(request_id))
                await pending.answered.wait()
        except trio.TooSlowError:
            raise TryLater("the peer is too busy to respond", "try again, or check `coterie status`") from None
        finally:
            del self._open[request_id]
        response = pending.answer
        assert response is not None, "the event is set after the response"
        if response.error is not None:
            raise response.error
        return response.run

    def answer(self, response: Answer) -> None:
        """Pass a response to its request, if that is still waiting."""
        pending = self._open.get(response.request)
        if pending is not None:
            pending.answer = response
            pending.answered.set()
