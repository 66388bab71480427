"""The outcome of one sync of a repository."""

from collections.abc import Generator
from contextlib import contextmanager
from dataclasses import dataclass, field

from coterie.forge.events.reasons import ReasonCollector
from coterie.system.error_boundaries import contain_errors
from coterie_protocols.clock.ops import RunId
from coterie_protocols.errors import UserError


@dataclass(slots=True)
class Progress:
    """Why a sync left changes behind.

    `errors` are retried at the next poll. `notices` describe pull requests that wait for a person, such as for one of
    the `approvals`.
    """

    errors: list[UserError] = field(default_factory=list[UserError])
    notices: dict[str, str] = field(default_factory=dict[str, str])
    approvals: set[RunId] = field(default_factory=set[RunId])
    reasons: ReasonCollector = field(default_factory=ReasonCollector)

    @contextmanager
    def isolate(self) -> Generator[None]:
        """Record an error instead of raising it, so that one ref or pull request does not block the others."""
        try:
            with contain_errors():
                try:
                    yield
                except UserError:
                    raise
                except (LookupError, TypeError, ValueError) as error:
                    message = f"unexpected response from the forge: {error!r}"
                    raise UserError(message, "check the forge's version") from error
        except UserError as error:
            self.errors.append(error)
