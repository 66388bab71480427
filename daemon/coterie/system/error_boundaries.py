"""Keeps a bug that someone else's data triggers from stopping the daemon, and each member that takes over from it.

`contain_errors` fails one unit of work. `keep_running` is the last resort for the task around it.
"""

from collections.abc import Awaitable, Callable, Generator
from contextlib import contextmanager
from typing import Final

import structlog
import trio

from coterie.system.exception_groups import find_user_error, unwrap_single
from coterie_protocols.backoff import increase_backoff
from coterie_protocols.errors import UserError

INTERNAL_ERROR_MESSAGE: Final = "internal error in the peer ({}); see its log for details"
RESTART_S: Final = 1.0
RESTART_S_MAX: Final = 300.0

log = structlog.get_logger(__name__)


class InternalError(UserError):
    """An operation failed because of a bug, whose traceback is in the log."""


@contextmanager
def contain_errors() -> Generator[None]:
    """Convert every exception to a UserError, and log the unexpected ones."""
    try:
        yield
    except UserError:
        raise
    except Exception as error:
        if user_error := find_user_error(error):
            raise user_error from None
        log.exception("an operation failed with an internal error")
        raise InternalError(INTERNAL_ERROR_MESSAGE.format(type(unwrap_single(error)).__name__)) from error


async def keep_running(task: Callable[[], Awaitable[object]]) -> None:
    """Run a task until it returns or is cancelled. After an exception, log it and restart the task with a backoff."""
    delay_s = 0.0
    while True:
        started_at = trio.current_time()
        try:
            await task()
        except* Exception:
            had_recovered = trio.current_time() - started_at > RESTART_S_MAX
            delay_s = increase_backoff(0.0 if had_recovered else delay_s, RESTART_S, RESTART_S_MAX)
            log.exception("a background task failed with an internal error", restart_s=delay_s)
        else:
            return
        await trio.sleep(delay_s)
