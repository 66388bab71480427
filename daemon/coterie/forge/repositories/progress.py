"""The outcome of one sync of a repository."""

from collections.abc import Generator
from contextlib import contextmanager
from dataclasses import dataclass, field

import structlog

from coterie.peer.running_tasks import INTERNAL_ERROR_MESSAGE
from coterie.system.exception_groups import find_user_error, unwrap_single
from coterie_protocols.clock.ops import RunId
from coterie_protocols.errors import UserError

log = structlog.get_logger(__name__)


@dataclass(slots=True)
class Progress:
    """Why a sync left changes behind.

    `errors` are retried at the next poll. `notices` describe pull requests that wait for a person, such as for one of
    the `approvals`.
    """

    errors: list[UserError] = field(default_factory=list[UserError])
    notices: dict[str, str] = field(default_factory=dict[str, str])
    approvals: set[RunId] = field(default_factory=set[RunId])

    @contextmanager
    def isolate(self) -> Generator[None]:
        """Record an error instead of raising it, so that one ref or pull request does not block the others."""
        try:
            yield
        except UserError as error:
            self.errors.append(error)
        except (LookupError, TypeError, ValueError) as error:
            self.errors.append(UserError(f"unexpected response from the forge: {error!r}", "check the forge's version"))
        except Exception as error:  # anyone can open a pull request, and it would stop each poller in turn
            log.exception("a sync failed with an internal error")
            message = INTERNAL_ERROR_MESSAGE.format(type(unwrap_single(error)).__name__)
            self.errors.append(find_user_error(error) or UserError(message))
