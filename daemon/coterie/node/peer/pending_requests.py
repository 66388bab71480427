"""Requests from users to the replica that are waiting for a response."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field

import trio

from coterie_protocols.clock.ops import RunId
from coterie_protocols.effects import Reply
from coterie_protocols.errors import TryLater
from coterie_protocols.stimuli import Stimulus


@dataclass(slots=True)
class _PendingRequest:
    done: trio.Event = field(default_factory=trio.Event)
    response: Reply | None = None


class PendingRequests:
    """The requests that are waiting for a response from the replica, each for at most `timeout_s`."""

    def __init__(self, deliver: Callable[[Stimulus], Awaitable[None]], timeout_s: float) -> None:
        self._deliver = deliver
        self._timeout_s = timeout_s
        self._pending: dict[int, _PendingRequest] = {}
        self._last_id = 0

    @property
    def has_pending(self) -> bool:
        """Whether any request is waiting for a response."""
        return bool(self._pending)

    async def request(self, build_stimulus: Callable[[int], Stimulus]) -> RunId | None:
        """Deliver a stimulus with a new request ID, and return the run in the response. Raise UserError on failure."""
        self._last_id += 1
        request_id = self._last_id
        pending = self._pending[request_id] = _PendingRequest()
        try:
            with trio.fail_after(self._timeout_s):
                await self._deliver(build_stimulus(request_id))
                await pending.done.wait()
        except trio.TooSlowError:
            raise TryLater("the daemon is too busy to respond", "try again, or check `coterie status`") from None
        finally:
            del self._pending[request_id]
        response = pending.response
        assert response is not None, "the event is set after the response"
        if response.error is not None:
            raise response.error
        return response.run

    def resolve(self, response: Reply) -> None:
        """Pass a response to its request, if the request is still waiting."""
        pending = self._pending.get(response.request)
        if pending is not None:
            pending.response = response
            pending.done.set()
