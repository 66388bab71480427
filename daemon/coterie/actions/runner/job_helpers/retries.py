"""Decides when a download by git, Git LFS or a container engine is repeated."""

import re
from typing import Final

RETRY_DELAYS_S: Final = (5.0, 15.0)
"""GitHub's runner and actions/checkout make three attempts too."""
_TEMPORARY_FAILURE: Final = (
    r"(?:\bHTTP|status|status ?code|returned error|from registry):? (?:429|5\d\d)\b|server error|too ?many ?requests"
    r"|connection (?:refused|reset|timed out)|failed to connect|cannot reach|(?:i/o|handshake) timeout"
    r"|\bEOF\b|empty reply|transfer closed|unexpected disconnect"
)


def is_temporary_failure(message: str) -> bool:
    """The programs have one exit code for all failures, so only the message tells an outage from a refusal."""
    return re.search(_TEMPORARY_FAILURE, message, re.IGNORECASE) is not None
