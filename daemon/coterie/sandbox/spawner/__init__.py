"""Starts the commands of steps and kills any processes that they leave behind. Independent of workflows."""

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
