"""Tests the handling of a helper's output, which the image of a job container controls."""

import tracemalloc
from collections.abc import Iterable
from pathlib import Path

import pytest

from coterie.actions.runner.built_in.action import ActionFailed
from coterie.actions.runner.built_in.helper_process import call_helper
from coterie.actions.runner.job_helpers.__main__ import RESPONSE_PREFIX
from coterie.sandbox.output_reader import OutputListener


async def call_with_responses(responses: Iterable[str]) -> object:
    class Container:
        async def run(self, _command, listener) -> int:
            for response in responses:
                listener.on_line(RESPONSE_PREFIX + response)
            return 0

    return await call_helper(Container(), "task", {}, {}, Path("/"), OutputListener(print))


async def test_a_deeply_nested_response_fails_the_action() -> None:
    with pytest.raises(ActionFailed, match="without a response"):
        await call_with_responses(["[" * 50_000])


async def test_only_the_last_response_is_kept() -> None:
    tracemalloc.start()
    try:
        assert await call_with_responses(f'{{"a": {number}}}{" " * 50_000}' for number in range(1000)) == {"a": 999}
        assert tracemalloc.get_traced_memory()[1] < 5_000_000
    finally:
        tracemalloc.stop()
