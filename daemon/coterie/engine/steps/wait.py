"""`type: wait` steps, which wait for a time, a signal or another execution."""

from datetime import datetime
from typing import ClassVar, Final

import anyio
from pydantic import AwareDatetime, BaseModel, ConfigDict, Field, model_validator

from coterie.engine.failures import ValidationFailure
from coterie.engine.model import Json
from coterie.engine.steps.executor import StepCall, StepExecutor
from coterie.formats.quantities import Duration, PositiveDuration
from coterie.system.wall_clock import unix_ms

CLOCK_POLL_INTERVAL_S: Final = 30.0
"""How often a step that waits until a given time checks the system clock."""

_KINDS: Final = ("seconds", "duration", "until", "signal", "execution")


class WaitConfig(BaseModel):
    """The configuration of a `wait` step. Set exactly one of seconds, duration, until, signal and execution."""

    model_config = ConfigDict(extra="forbid")

    seconds: float | None = Field(None, ge=0, allow_inf_nan=False, description="The time to wait, in seconds.")
    duration: Duration | None = Field(None, description="The time to wait, for example 30s or 1h30m.")
    until: AwareDatetime | None = Field(
        None, description="The time to wait until, with a time zone (RFC 3339), for example 2027-01-31T08:00:00Z."
    )
    signal: str | None = Field(None, min_length=1, description="The name of a signal to wait for.")
    execution: str | None = Field(None, min_length=1, description="The ID of another execution to wait for.")
    deadline: PositiveDuration | None = Field(
        None, description="How long to wait for the signal before the step fails."
    )

    @model_validator(mode="after")
    def _validate_kind(self) -> "WaitConfig":
        selected = [kind for kind in _KINDS if getattr(self, kind) is not None]
        if len(selected) != 1:
            prefix = " and ".join(f"'{kind}'" for kind in selected) + " cannot be combined; " if selected else ""
            raise ValueError(f"{prefix}exactly one of {', '.join(_KINDS)} must be given")
        if self.deadline is not None and self.signal is None:
            raise ValueError("'deadline' applies only to a signal: set 'timeout' on the step instead")
        return self


class WaitExecutor(StepExecutor[WaitConfig]):
    """Waits, even across restarts. The result is the signal's data, the other execution's outcome, or None."""

    config_model: ClassVar[type[BaseModel]] = WaitConfig
    waits: ClassVar[bool] = True

    async def execute(self, call: StepCall[WaitConfig]) -> Json:
        """Wait. Raise ValidationFailure if a signal misses its deadline, or UserError for an unknown execution."""
        config = call.config
        if config.signal is not None:
            return await self._wait_for_signal(call, config.signal)
        if config.execution is not None:
            return dict(await self.services.wait_execution(config.execution))
        if config.until is not None:
            await _sleep_until(config.until)
        else:
            await self.services.wait_until(call, config.seconds or config.duration or 0.0)
        return None

    async def _wait_for_signal(self, call: StepCall[WaitConfig], name: str) -> Json:
        if call.config.deadline is None:
            return await self.services.wait_signal(call, name)
        race = _SignalWithDeadline(self, call, name)
        return await race.run(call.config.deadline)


class _SignalWithDeadline:
    """Waits for a signal until a deadline, measured from the step's first start, even across restarts."""

    def __init__(self, executor: WaitExecutor, call: StepCall[WaitConfig], name: str) -> None:
        self._services = executor.services
        self._call = call
        self._name = name
        self._received: list[Json] = []

    async def run(self, deadline_s: float) -> Json:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._receive_signal, tasks.cancel_scope)
            await self._services.wait_until(self._call, deadline_s)
            tasks.cancel_scope.cancel()
        if not self._received:
            raise ValidationFailure(f"signal '{self._name}' was not received within {deadline_s:g} s", detail="")
        return self._received[0]

    async def _receive_signal(self, scope: anyio.CancelScope) -> None:
        self._received.append(await self._services.wait_signal(self._call, self._name))
        scope.cancel()


async def _sleep_until(at: datetime) -> None:
    """Sleep until the system clock reaches `at`, even if the clock is adjusted in the meantime."""
    at_ms = at.timestamp() * 1000
    while (remaining_s := (at_ms - unix_ms()) / 1000) > 0:  # noqa: ASYNC110 - clock changes have no event
        await anyio.sleep(min(remaining_s, CLOCK_POLL_INTERVAL_S))
