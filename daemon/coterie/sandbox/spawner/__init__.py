"""Starts the commands of steps, and ends every process that they leave. Knows nothing of workflows."""

from coterie.formats.lines import LineSplitter
from coterie.sandbox.spawner.process import (
    CannotStart,
    Exit,
    HeadAndTail,
    OnOutput,
    Process,
    SpawnedCommand,
    Stream,
    SupervisorLost,
)
from coterie.sandbox.spawner.spawner import Spawner

__all__ = [
    "CannotStart",
    "Exit",
    "HeadAndTail",
    "LineSplitter",
    "OnOutput",
    "Process",
    "SpawnedCommand",
    "Spawner",
    "Stream",
    "SupervisorLost",
]
