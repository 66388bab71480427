"""Starts the commands of steps and kills any processes that they leave behind. Independent of workflows."""

from coterie.actions.sandbox.processes.client import CannotStart, Exit, SupervisorLost
from coterie.actions.sandbox.spawner.process import HeadAndTail, OnOutput, Process, SpawnedCommand, Stream
from coterie.actions.sandbox.spawner.spawner import Spawner
from coterie.formats.lines import LineSplitter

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
