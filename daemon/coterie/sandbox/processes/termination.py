"""Gives each process of a session one SIGTERM. This module may only import the standard library.

Signalling only the leader is not enough, because a shell dies without telling its children. Signalling all is too much:
a wrapper such as `uv run` forwards the signal, and Scrapy takes a second one as the order to quit without saving.

The processes are therefore signalled while they are stopped, and parents continue first. A signal that a parent
forwards at once finds the first one still pending, and the kernel merges the two.
"""

import _signal as signal
import os
import time

from coterie.sandbox.processes.process_table import (
    find_pipe,
    has_handler,
    is_output_full,
    list_session,
    try_signal,
)
from coterie.sandbox.processes.suspension import Suspension

SUSPEND_S_MAX = 1.0
SUSPEND_POLL_S = 0.001
FORWARD_S = 0.25
"""The head start of a parent. Nothing shows whether it is going to forward the signal."""
GENERATIONS_MAX = 8


def terminate_session(leader: int) -> None:
    suspension = Suspension(leader)
    deadline = time.monotonic() + SUSPEND_S_MAX
    while not suspension.advance() and time.monotonic() < deadline:
        time.sleep(SUSPEND_POLL_S)
    parents = list_session(leader)
    for pid in parents.keys() - _find_filters(parents):
        try_signal(pid, signal.SIGTERM)
    # If the leader exited while another group had a stopped member, the kernel would send SIGHUP to that group.
    own_group = {pid for pid in parents if _is_in_group(pid, leader)}
    _continue_parents_first(set(parents) - own_group, parents)
    _continue_parents_first(own_group, parents)
    suspension.end()


def _find_filters(parents: dict[int, int]) -> set[int]:
    """Return the later stages of pipelines, with their children. They get no signal, and end with their input.

    In `scrape | gzip`, what gzip has yet to write would otherwise be lost. The exception is `cat urls | scrape`,
    whose first stage only feeds the second: it waits at a full pipe, and has nothing to do at shutdown.
    """
    inputs = {pid: find_pipe(pid, 0) for pid in parents}
    piped = (pid for pid in parents if find_pipe(pid, 1))
    writers = {pid for pid in piped if has_handler(pid, signal.SIGTERM) or not is_output_full(pid)}
    filters: set[int] = set()
    while writers:
        pipes = {find_pipe(pid, 1) for pid in writers} - {None}
        writers = {pid for pid in parents if inputs[pid] in pipes or parents[pid] in filters} - filters
        filters |= writers
    return filters


def _is_in_group(pid: int, group: int) -> bool:
    try:
        return os.getpgid(pid) == group
    except ProcessLookupError:
        return False


def _continue_parents_first(stopped: set[int], parents: dict[int, int]) -> None:
    for _ in range(GENERATIONS_MAX):
        generation = {pid for pid in stopped if parents[pid] not in stopped}
        for pid in generation:
            try_signal(pid, signal.SIGCONT)
        stopped = stopped - generation
        if not stopped:
            return
        time.sleep(FORWARD_S)
