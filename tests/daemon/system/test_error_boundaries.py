import pytest
import trio

from coterie.system.error_boundaries import RESTART_S_MAX, InternalError, contain_errors, keep_running
from coterie_protocols.errors import TryLater


@pytest.mark.parametrize(("error", "expected"), [(RecursionError(), InternalError), (TryLater("busy"), TryLater)])
def test_every_error_becomes_a_user_error(error, expected):
    for raised in (error, ExceptionGroup("", [error])):
        with pytest.raises(expected), contain_errors():
            raise raised


async def test_a_failing_task_is_restarted_with_a_backoff(autojump_clock):
    starts = []

    async def task():
        starts.append(trio.current_time())
        await trio.lowlevel.checkpoint()
        if len(starts) < 12:
            raise OverflowError

    await keep_running(task)
    assert (starts[:4], starts[-1] - starts[-2]) == ([0, 1, 3, 7], RESTART_S_MAX)


async def test_a_cancelled_task_is_not_restarted(autojump_clock):
    async def task():
        try:
            await trio.sleep_forever()
        finally:
            raise OverflowError

    with trio.move_on_after(1) as scope:
        await keep_running(task)
    assert scope.cancelled_caught
