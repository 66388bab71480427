"""Fixtures that run each contract test twice: against a fake service and against the real one."""

from collections.abc import AsyncGenerator
from pathlib import Path

import pytest

from protocols.builders import EventBuilder
from support.service_harness import ServiceHarness


@pytest.fixture(params=["fake", "real"])
def is_fake(request: pytest.FixtureRequest) -> bool:
    return bool(request.param == "fake")


@pytest.fixture
def history() -> EventBuilder:
    """The real peer's initial events. It is the only member, so it does not wait for other peers at startup."""
    return EventBuilder()


@pytest.fixture
async def harness(is_fake: bool, history: EventBuilder, tmp_path: Path) -> AsyncGenerator[ServiceHarness | None]:
    """A running admin peer without slots, whose runs therefore stay queued. None when the fake is under test."""
    if is_fake:
        yield None
        return
    harness = ServiceHarness(tmp_path, history, slots=0)
    async with harness.peer_harness.start():
        yield harness
