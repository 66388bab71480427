"""The program that the kill test kills repeatedly. It executes 200 steps and logs each start to a ledger.

Usage: `python child.py STORE LEDGER`. Each start is logged with a single write before the step does anything. A step's
result depends on its dependencies' results, so a lost or swapped result shows in the final output.
"""

import os
import random
import sys
from pathlib import Path
from typing import Final

import anyio

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from coterie.engine.context import current_context
from coterie.engine.definition import Task, Workflow
from coterie.engine.engine import WorkflowEngine
from support import power_cut

STEPS: Final = 200
CONCURRENT: Final = 4
STEP_S: Final = 0.002
KEY: Final = "the run"
RECORDED: Final = "POWER_CUT_LOG" in os.environ


def choose_dependencies(number: int) -> list[int]:
    """Return a step's dependencies: a deterministic choice of up to three of the previous twelve steps."""
    rng = random.Random(number)
    earlier = range(max(0, number - 12), number)
    return sorted(rng.sample(earlier, min(len(earlier), rng.randint(0, 3))))


def compute_result(number: int, needed: list[int]) -> int:
    """The return value of step `number`."""
    return (sum(needed) * 31 + number * 7 + 1) % 1_000_003


def compute_expected_results() -> list[int]:
    """The return values that all steps must have in the end."""
    values: list[int] = []
    for number in range(STEPS):
        values.append(compute_result(number, [values[need] for need in choose_dependencies(number)]))
    return values


def build_workflow(ledger: int) -> Workflow:
    """Build the workflow. Its steps write to the file descriptor `ledger`."""
    workflow = Workflow("killed", max_parallel=CONCURRENT)

    async def work(*needed: int) -> int:
        context = current_context()
        os.write(ledger, f"{context.step_id} {context.attempt} {context.idempotency_key}\n".encode())
        if RECORDED:
            power_cut.mark(context.step_id)
        await anyio.sleep(STEP_S)
        return compute_result(int(context.step_id[1:]), list(needed))

    for number in range(STEPS):
        workflow.add_task(Task(f"s{number}", work, dependencies=[f"s{need}" for need in choose_dependencies(number)]))
    return workflow


async def main(store: str, ledger: str) -> None:
    """Start or resume the workflow, and print its status and results."""
    descriptor = os.open(ledger, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
    engine = WorkflowEngine(CONCURRENT, store)
    try:
        workflow = engine.add_workflow(build_workflow(descriptor))
        result = await engine.execute_workflow(workflow.id, key=KEY)
        print(result.status, *[result.results[f"s{number}"] for number in range(STEPS)])
    finally:
        engine.close()


if __name__ == "__main__":
    anyio.run(main, sys.argv[1], sys.argv[2], backend="trio" if os.environ.get("BACKEND") == "trio" else "asyncio")
