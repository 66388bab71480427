"""Runs GitHub Actions workflows in this process, with neither a daemon nor a coterie.

How a job runs is not decided here: the runner is the daemon's own.
"""

from pathlib import Path
from typing import Final

RUN_FILE: Final = "run.jsonl"
"""The file that makes a folder a run of a GitHub Actions file. It stands here so that it costs nothing to look."""


def is_kept(folder: Path) -> bool:
    """Does the folder hold a run of a GitHub Actions file?"""
    return (folder / RUN_FILE).is_file()
