"""Delays the attempts of steps that have a `rate` or a `host_rate`, and those that a server has asked to wait."""

from collections.abc import Callable
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from functools import partial
from math import inf

import anyio

from coterie.engine.model import StepSpec


@dataclass(slots=True)
class _Lane:
    """The attempts that share a rate. They start in the order of their arrival."""

    next_start_s: float
    lock: anyio.Lock = field(default_factory=anyio.Lock)


@dataclass(slots=True)
class Pacer:
    """The pace of one execution. All steps that call one function share its rate, as do the items of a map.

    A lane of a distributed map of maps is one of several `sharers` of each rate, and lets `first_turn` starts pass
    before its own first one. `Retry-After` pauses the whole execution if it `is_in_pilot`, and otherwise only the
    steps that share a rate.
    """

    sharers: int = 1
    first_turn: int = 0
    is_in_pilot: bool = False
    _lanes: dict[str, _Lane] = field(default_factory=dict[str, _Lane])
    _paused_until_s: float = -inf

    async def wait(self, step: StepSpec, host: str = "") -> None:
        """Return when an attempt of the step may start."""
        rates = self._list_rates(step, host)
        if not rates:
            if self._paused_until_s > -inf:
                await _sleep_until(lambda: self._paused_until_s)
            return
        async with AsyncExitStack() as turns:
            for lane, _ in rates:
                await turns.enter_async_context(lane.lock)
                await _sleep_until(partial(self._find_start_s, lane))
            for lane, rate in rates:
                lane.next_start_s = anyio.current_time() + self.sharers / rate

    def _find_start_s(self, lane: _Lane) -> float:
        return max(lane.next_start_s, self._paused_until_s)

    def pause(self, step: StepSpec, seconds: float, host: str = "") -> None:
        until_s = anyio.current_time() + seconds
        if self.is_in_pilot:
            self._paused_until_s = max(self._paused_until_s, until_s)
        else:
            for lane, _ in self._list_rates(step, host)[:1]:
                lane.next_start_s = max(lane.next_start_s, until_s)

    def _list_rates(self, step: StepSpec, host: str) -> list[tuple[_Lane, float]]:
        """The host's comes first, so that an attempt that waits for it does not hold up those of other hosts."""
        if not step.rate and not step.host_rate:
            return []
        key = str(step.config.get("function") or (step.id.partition("[")[0], step.type))
        rates = {f"{key} {host}": step.host_rate, key: step.rate}
        return [(self._find_lane(name, rate), rate) for name, rate in rates.items() if rate]

    def _find_lane(self, key: str, rate: float) -> _Lane:
        if key not in self._lanes:
            self._lanes[key] = _Lane(anyio.current_time() + self.first_turn / rate)
        return self._lanes[key]


async def _sleep_until(get_time_s: Callable[[], float]) -> None:
    while anyio.current_time() < get_time_s():  # noqa: ASYNC110 - a pause can move the time meanwhile
        await anyio.sleep_until(get_time_s())
