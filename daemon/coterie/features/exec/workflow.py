"""Builds the workflow of a command. With items, it has the three jobs of a distributed map."""

import json
import shlex
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final

from coterie.engine.distributed.batch_jobs import (
    PREPARE_ENGINE,
    SAVE_INTERVAL,
    SAVE_JOURNAL,
    escape_expressions,
    sanitize_name,
)
from coterie.engine.distributed.division import Division, name_batch
from coterie.features.exec.invocation import INVOCATION_VARIABLE, STEP, WARNINGS_OUTPUT, Invocation
from coterie.features.exec.options import is_within
from coterie.formats.generated_steps import RUN_MODULE
from coterie.formats.saved_output import CLEAN_EXIT_OUTPUT, OUTPUTS_INPUT
from coterie_protocols.errors import UserError
from coterie_protocols.names import (
    BATCH_SUFFIX,
    COMMAND_LABEL,
    ITEMS_SUFFIX,
    SAVE_AFTER_STOP,
    STATE_ACTION,
    STATE_LABEL,
)

INVOCATION_BYTES_MAX: Final = 64 * 1024
JOB_MINUTES: Final = 10 * 365 * 24 * 60
"""A job must have a timeout, but only `--timeout` should limit a command."""
TITLE_CHARS_MAX: Final = 60
SCHEDULED_ITEMS_DIR: Final = "coterie-exec-items"
"""Has the items in the source tree of a schedule, whose runs cannot start with artifacts."""
_PROGRAM: Final = f"{RUN_MODULE} coterie.features.exec.job"
_CHECKOUT: Final = {"uses": "actions/checkout@v4"}

Document = dict[str, Any]


@dataclass(frozen=True, slots=True)
class WorkflowBuilder:
    invocation: Invocation
    labels: Sequence[str]
    secrets: Sequence[str]
    name: str
    crons: Sequence[str]

    def build_single(self, state: str, has_seed: bool) -> str:
        """`state` is relative to the source tree. The invocation has it too, unless it is for machines of 0.6.0."""
        steps: list[object] = [_CHECKOUT, PREPARE_ENGINE]
        if has_seed:  # first, so that a restored save replaces it, and no save has a part of it
            steps.append(self._build_step("Seed the state", "seed-tree" if self.invocation.state else "seed"))
        if state:
            steps.append(self._build_state_step(state))
        steps.append(self._build_command("single"))
        if self.invocation.state:
            store = self._build_step("Store the output so far", "store")
            steps.append({**store, "if": "cancelled() && steps.state.outcome == 'success'"})
        return self._encode({STEP: self._build_job(steps, "exit_code", WARNINGS_OUTPUT, CLEAN_EXIT_OUTPUT)})

    def _build_state_step(self, state: str) -> Document:
        if sanitize_name(state) != state:
            raise UserError(f"--state cannot be {state!r}", "use a plain name")
        inputs = {"path": f"./{state}", "every": SAVE_INTERVAL}
        if self.name:
            inputs["name"] = self.name
        invocation = self.invocation
        if invocation.state:
            names = [name for name in invocation.outputs if not is_within(name, [invocation.state])]
            inputs[OUTPUTS_INPUT] = escape_expressions(json.dumps([f"{invocation.directory}/{name}" for name in names]))
            inputs[SAVE_AFTER_STOP] = "true"
        return {"id": "state", "uses": f"{STATE_ACTION}@v1", "with": inputs}

    def build_map(self, division: Division) -> str:
        count = {"id": "step", "run": f'echo total={sum(division.sizes)} >>"$GITHUB_OUTPUT"'}
        items = self._build_job([count], "total")
        command = self._build_command("batch ${{ matrix.batch }}")
        batches = self._build_job([_CHECKOUT, SAVE_JOURNAL, PREPARE_ENGINE, command], "progress")
        matrix = {"batch": list(map(name_batch, range(len(division.sizes))))}
        batches["strategy"] = {"fail-fast": False, "max-parallel": division.window, "matrix": matrix}
        if self.crons:
            from coterie.engine.distributed.stored_results import name_items

            upload = {"name": name_items(STEP), "path": SCHEDULED_ITEMS_DIR}
            items["steps"] += _CHECKOUT, {"uses": "actions/upload-artifact@v4", "with": upload}
            batches["needs"] = STEP + ITEMS_SUFFIX
        gather = self._build_job(
            [PREPARE_ENGINE, {"id": "step", "name": "Count the results", "run": f"{_PROGRAM} gather"}], "progress"
        )
        gather |= {"needs": [STEP + ITEMS_SUFFIX, STEP + BATCH_SUFFIX], "if": "!cancelled()"}
        return self._encode({STEP + ITEMS_SUFFIX: items, STEP + BATCH_SUFFIX: batches, STEP: gather})

    @property
    def _title(self) -> str:
        return sanitize_name(shlex.join(self.invocation.arguments))[:TITLE_CHARS_MAX]

    def _build_step(self, name: str, role: str) -> Document:
        invocation = escape_expressions(self.invocation.encode())
        if len(invocation) > INVOCATION_BYTES_MAX:
            problem = f"the command and its variables have more than {INVOCATION_BYTES_MAX} bytes"
            raise UserError(problem, "put them in a script, or pass the arguments with --each")
        return {"name": name, "run": f"{_PROGRAM} {role}", "env": {INVOCATION_VARIABLE: invocation}}

    def _build_command(self, role: str) -> Document:
        step = self._build_step(self._title, role)
        secrets = {name: "${{ secrets." + name + " }}" for name in self.secrets}
        return {**step, "id": "step", "env": secrets | step["env"]}

    def _build_job(self, steps: list[object], *outputs: str) -> Document:
        labels = ["self-hosted", *map(sanitize_name, self.labels), STATE_LABEL]
        if self.invocation.version > 1:
            labels.append(COMMAND_LABEL)
        return {
            "runs-on": labels,
            "timeout-minutes": JOB_MINUTES,
            "outputs": {name: "${{ steps.step.outputs." + name + " }}" for name in (*outputs, "problem")},
            "steps": steps,
        }

    def _encode(self, jobs: Document) -> str:
        triggers: Document = {"workflow_dispatch": {}}
        if self.crons:
            triggers["schedule"] = [{"cron": cron} for cron in self.crons]
        return json.dumps(
            {"name": self.name or self._title, "on": triggers, "jobs": jobs}, ensure_ascii=False, indent=1
        )
