"""Recognizes the steps that Coterie generates for commands and Python workflows."""

from typing import Final

RUN_MODULE: Final = 'exec "$COTERIE_PYTHON" -P -m'
"""Starts the script of each such step. A module's name follows."""


def is_generated_script(script: str) -> bool:
    return script.startswith(RUN_MODULE)
