"""Runs JavaScript programs that print JSON lines as subprocesses."""

import json
import subprocess
import threading
from collections.abc import Callable, Generator
from contextlib import contextmanager
from pathlib import Path
from queue import Empty, Queue
from typing import Any, Final

import pytest

from support.node_packages import install_locked_packages

OBSERVER: Final = Path(__file__).with_name("observer")
LINE_S_MAX: Final = 90.0
STOP_S_MAX: Final = 30.0
LOG_TAIL: Final = 2000


class JsProcess:
    """A running JavaScript program. All methods block."""

    def __init__(self, command: list[str], log: Path) -> None:
        self._log = log
        with log.open("wb") as stderr:
            self._process = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=stderr, text=True
            )
        self._lines: Queue[Any] = Queue()
        self._passed_over: list[Any] = []
        self._reader = threading.Thread(target=self._read)
        self._reader.start()

    def _read(self) -> None:
        assert self._process.stdout is not None
        with self._process.stdout:
            for line in self._process.stdout:
                self._lines.put(json.loads(line))

    def until(self, holds: Callable[[Any], bool]) -> Any:
        """Consume and return the first line that satisfies `holds`. Other lines stay buffered."""
        for index, line in enumerate(self._passed_over):
            if holds(line):
                return self._passed_over.pop(index)
        while True:
            try:
                line = self._lines.get(timeout=LINE_S_MAX)
            except Empty:
                log = self._log.read_text(errors="replace")
                pytest.fail(f"no matching line; last lines: {self._passed_over[-3:]}\n{log[-LOG_TAIL:]}")
            if holds(line):
                return line
            self._passed_over.append(line)

    def has_reported(self, key: str) -> bool:
        """Return whether a buffered, unconsumed line contains `key`."""
        return any(key in line for line in self._passed_over)

    def say(self, line: str) -> None:
        """Write a line to the program's standard input."""
        print(line, file=self._process.stdin, flush=True)

    def stop(self) -> None:
        """Terminate the program, and kill it if it does not exit in time."""
        self._process.terminate()
        try:
            self._process.wait(STOP_S_MAX)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()
        self._reader.join()
        if self._process.stdin is not None:
            self._process.stdin.close()


@contextmanager
def js_process(directory: Path, script: str, *arguments: str) -> Generator[JsProcess]:
    """Run a script from the `observer` directory, writing its stderr to a file in `directory`."""
    process = JsProcess(
        ["node", str(install_locked_packages(OBSERVER) / script), *arguments], directory / f"{script}.log"
    )
    try:
        yield process
    finally:
        process.stop()
