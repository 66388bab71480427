"""Writes a step's outputs and log, in the forms that the runner reads."""

import os
import sys
from collections.abc import Mapping
from pathlib import Path


def write_outputs(path: Path, outputs: Mapping[str, str]) -> None:
    """Append outputs to the GITHUB_OUTPUT file. Source: docs.github.com, "Workflow commands"."""
    delimiter = f"end-{os.urandom(16).hex()}"
    with path.open("a", encoding="utf-8") as file:
        for name, value in outputs.items():
            file.write(f"{name}<<{delimiter}\n{value}\n{delimiter}\n")


def format_workflow_command(name: str, text: str) -> str:
    """Format a workflow command for the runner. Source: docs.github.com, "Workflow commands"."""
    return f"::{name}::" + text.replace("%", "%25").replace("\r", "%0D").replace("\n", "%0A")


def print_line(line: str) -> None:
    sys.stdout.write(f"{line}\n")
