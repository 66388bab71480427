"""The limits of a job that runs Dependabot's code, whatever its `permissions` are.

Only the name of a branch marks that code as untrusted. The job may therefore put nothing under any other name, and may
not change where a pull request is merged.
"""

from typing import Final

from coterie.features.relay.grant import Grant, RelayError
from coterie_protocols.scheduling.authority.trust import is_dependabot_branch

_REMEDY: Final = "do this in a `workflow_run` workflow, or pass a token that was stored with `--dependabot`"


def authorize_dependabot_ref(grant: Grant, ref: str) -> None:
    """Raise RelayError if the job is Dependabot's and a full ref is not."""
    if grant.is_dependabot and not is_dependabot_branch(ref):
        raise RelayError(f"a job that runs Dependabot's code can change only Dependabot's branches; {_REMEDY}")


def deny_to_dependabot(grant: Grant, action: str) -> None:
    """Raise RelayError if the job is Dependabot's."""
    if grant.is_dependabot:
        raise RelayError(f"a job that runs Dependabot's code cannot {action}; {_REMEDY}")
