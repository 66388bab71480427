"""Tests that triggers can neither occupy nor stop the daemon."""

from collections import Counter
from types import SimpleNamespace

import trio
import trio.testing
from structlog.testing import capture_logs

from coterie.cluster.triggers.automatic_runs import LAUNCHES_PER_WORKFLOW_MAX, TriggerLauncher
from coterie_protocols.clock.ops import TriggerKey
from coterie_protocols.errors import TryLater


async def test_a_backlog_is_launched_gradually_and_delays_no_other_workflow() -> None:
    begun, may_end = Counter(), trio.Event()

    async def refresh(start) -> None:
        begun[start.trigger_key.workflow] += 1
        await may_end.wait()
        raise TryLater("the forge is down")

    launcher = TriggerLauncher(SimpleNamespace(node=None), None, None, refresh)
    async with trio.open_nursery() as nursery:
        for number, workflow in enumerate([*["busy"] * 50, "other"]):
            nursery.start_soon(launcher.launch, SimpleNamespace(trigger_key=TriggerKey(workflow, str(number))))
        await trio.testing.wait_all_tasks_blocked()
        assert begun == {"busy": LAUNCHES_PER_WORKFLOW_MAX, "other": 1}
        may_end.set()
    assert begun == {"busy": 50, "other": 1}


async def test_an_unexpected_error_fails_only_its_launch() -> None:
    async def refresh(start) -> None:
        raise ValueError

    launcher = TriggerLauncher(SimpleNamespace(node=None), None, None, refresh)
    with capture_logs() as logs:
        await launcher.launch(SimpleNamespace(trigger_key=TriggerKey("ci", "1")))
    assert [entry["log_level"] for entry in logs] == ["error"]
