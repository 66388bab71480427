"""What the generated workflows of maps and of `coterie exec` have in common."""

from typing import Final

from coterie_protocols.names import ENGINE_ACTION

STATE_DIR: Final = "coterie-state"
"""The directory in RUNNER_TEMP with the files that a job's tasks return."""

SAVE_INTERVAL: Final = "20s"
"""With the time that a save takes, this bounds the finished work that a lost command repeats."""
PREPARE_ENGINE: Final = {"name": "Prepare the engine", "uses": f"{ENGINE_ACTION}@v1"}


def escape_expressions(json_text: str) -> str:
    """Return equivalent JSON in which the runner finds nothing to evaluate."""
    return json_text.replace("${{", "$\\u007b{")


def sanitize_name(name: str) -> str:
    """Make a name safe for a workflow file by breaking up expressions and replacing unprintable characters."""
    return "".join(character if character.isprintable() else " " for character in name.replace("${{", "$ {{"))
