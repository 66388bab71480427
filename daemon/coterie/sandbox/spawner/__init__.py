"""Starts the commands of steps, and ends every process that they leave. Knows nothing of workflows."""

from coterie.formats.lines import LineSplitter
from coterie.sandbox.processes.client import CannotStart, Exit, SupervisorLost
from coterie.sandbox.spawner.process import HeadAndTail, OnOutput, Process, SpawnedCommand, Stream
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
