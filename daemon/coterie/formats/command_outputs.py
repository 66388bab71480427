"""The outputs with which the job of one command reports its end."""

import re
from collections.abc import Callable
from typing import Final

EXIT_CODE_OUTPUT: Final = "exit_code"
CLEAN_EXIT_OUTPUT: Final = "clean_exit"
"""It is missing if the command had no chance to put its state in order."""
WARNINGS_OUTPUT: Final = "warnings"
"""What the user must know at the end, one warning in each line."""
FAULT_OUTPUT: Final = "fault"
"""Says why the command fails although it has exited with 0."""
ADVICE_OUTPUT: Final = "left_advice"
"""Comes with a fault if that is about left files or a secret. Any other is about standard input."""


def redact_output(name: str, value: str, mask: Callable[[str], str]) -> str | None:
    """Return what may be published of an output that matches a secret, or None.

    A setting in a file of secrets, such as `DEBUG=1`, must neither change the exit code nor hide a fault.
    """
    if name in (EXIT_CODE_OUTPUT, CLEAN_EXIT_OUTPUT):
        return value if re.fullmatch(r"[0-9]{1,3}|true", value) else None
    return mask(value) if name in (WARNINGS_OUTPUT, FAULT_OUTPUT, ADVICE_OUTPUT) else None
