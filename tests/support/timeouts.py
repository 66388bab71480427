"""The pytest plugin that adapts pytest-timeout, which prints the stacks of threads, to trio and to nightly tests."""

import signal
import sys
import traceback
from collections.abc import Generator
from typing import Final

import pytest
import trio

NIGHTLY_S_MAX: Final = 2 * 3600


def pytest_itemcollected(item: pytest.Item) -> None:
    if item.get_closest_marker("nightly") and not item.get_closest_marker("timeout"):
        item.add_marker(pytest.mark.timeout(NIGHTLY_S_MAX))


@pytest.hookimpl(wrapper=True)
def pytest_timeout_set_timer() -> Generator[None, object, object]:
    result = yield
    fail_test = signal.getsignal(signal.SIGALRM)

    def print_tasks_and_fail(number, frame) -> None:
        if trio.lowlevel.in_trio_run():  # the stack of the thread shows only the event loop
            _print_stacks(trio.lowlevel.current_root_task())
        fail_test(number, frame)

    if callable(fail_test):
        signal.signal(signal.SIGALRM, print_tasks_and_fail)
    return result


def _print_stacks(task: trio.lowlevel.Task) -> None:
    frames = traceback.StackSummary.extract(task.iter_await_frames()).format()
    print(f"Stack of the task {task.name}:\n{''.join(frames)}", file=sys.stderr)
    for nursery in task.child_nurseries:
        for child in nursery.child_tasks:
            _print_stacks(child)
