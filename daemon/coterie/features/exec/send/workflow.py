"""Builds the workflow of one command, and the parts from which those of lists are made."""

import json
import shlex
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from coterie.features.exec.invocation import INVOCATION_VARIABLE, STEP, Invocation
from coterie.formats.command_outputs import (
    ADVICE_OUTPUT,
    CLEAN_EXIT_OUTPUT,
    EXIT_CODE_OUTPUT,
    FAULT_OUTPUT,
    WARNINGS_OUTPUT,
)
from coterie.formats.generated_steps import PROJECT_VARIABLE, RUN_MODULE
from coterie.formats.saved_output import OUTPUTS_INPUT
from coterie.formats.submitter import SUBMITTER_VARIABLE, Submitter
from coterie.generated.steps import (
    PREPARE_ENGINE,
    SAVE_INTERVAL,
    escape_expressions,
    sanitize_name,
)
from coterie.source.relative_paths import is_within
from coterie_protocols.errors import UserError
from coterie_protocols.names import (
    COMMAND_LABEL,
    FORMATS_LABEL,
    SAVE_AFTER_STOP,
    STATE_ACTION,
    STATE_LABEL,
)

INVOCATION_BYTES_MAX: Final = 64 * 1024
JOB_MINUTES: Final = 10 * 365 * 24 * 60
"""A job must have a timeout, but only `--timeout` should limit a command."""
TITLE_CHARS_MAX: Final = 60
JOB_MODULE: Final = "coterie.features.exec.job"
PROGRAM: Final = f"{RUN_MODULE} {JOB_MODULE}"
CHECKOUT: Final = {"uses": "actions/checkout@v4"}

Document = dict[str, Any]


@dataclass(frozen=True, slots=True)
class WorkflowBuilder:
    invocation: Invocation
    labels: Sequence[str]
    secrets: Sequence[str]
    name: str
    crons: Sequence[str]
    project: str = ""
    """Empty if the jobs get no lasting `~/.cache`."""
    submitter: Submitter | None = None
    """Unknown in a schedule that was converted from batches."""
    job_variables: Mapping[str, str] = field(default_factory=dict[str, str])

    def build_single(self, state: str, has_seed: bool) -> str:
        """`state` is relative to the source tree."""
        steps: list[object] = [CHECKOUT, PREPARE_ENGINE]
        if has_seed:  # first, so that a restored save replaces it, and no save has a part of it
            steps.append(self._build_step("Seed the state", "seed-tree"))
        if state and self.invocation.has_baseline and (has_seed or self.invocation.has_output_seed):
            steps.append(self._build_step("Seed the output", "seed-outputs"))  # a restored save replaces this too
        if state:
            steps.append(self._build_state_step(state))
        steps.append(self.build_command("single"))
        if state:
            store = self._build_step("Store the output so far", "store")
            store["env"] = self._secret_variables | store["env"]
            steps.append({**store, "if": "cancelled() && steps.state.outcome == 'success'"})
        outputs = (EXIT_CODE_OUTPUT, WARNINGS_OUTPUT, FAULT_OUTPUT, ADVICE_OUTPUT, CLEAN_EXIT_OUTPUT)
        return self.encode({STEP: self.build_job(steps, *outputs)})

    def _build_state_step(self, state: str) -> Document:
        if sanitize_name(state) != state:
            raise UserError(f"--state cannot be {state!r}", "use a plain name")
        inputs = {"path": f"./{state}", "every": SAVE_INTERVAL}
        if self.name:
            inputs["name"] = self.name
        invocation = self.invocation
        names = [name for name in invocation.outputs if not is_within(name, [invocation.state])]
        inputs[OUTPUTS_INPUT] = escape_expressions(json.dumps([f"{invocation.directory}/{name}" for name in names]))
        inputs[SAVE_AFTER_STOP] = "true"
        step: Document = {"id": "state", "uses": f"{STATE_ACTION}@v1", "with": inputs}
        if self.secrets:  # it searches each save for them
            step["env"] = self._secret_variables
        return step

    @property
    def _secret_variables(self) -> dict[str, str]:
        return {name: "${{ secrets." + name + " }}" for name in self.secrets}

    @property
    def _title(self) -> str:
        return sanitize_name(shlex.join(self.invocation.arguments))[:TITLE_CHARS_MAX]

    def _build_step(self, name: str, role: str) -> Document:
        invocation = escape_expressions(self.invocation.encode())
        if len(invocation) > INVOCATION_BYTES_MAX:
            problem = f"the command and its variables have more than {INVOCATION_BYTES_MAX} bytes"
            raise UserError(problem, "put them in a script, or pass the arguments with --each")
        return {"name": name, "run": f"{PROGRAM} {role}", "env": {INVOCATION_VARIABLE: invocation}}

    def build_command(self, role: str) -> Document:
        step = self._build_step(self._title, role)
        return {**step, "id": "step", "env": self._secret_variables | step["env"]}

    def build_job(self, steps: list[object], *outputs: str) -> Document:
        env = {PROJECT_VARIABLE: self.project, **self.job_variables}
        if self.submitter:
            env[SUBMITTER_VARIABLE] = self.submitter.encode()
        return {
            "runs-on": ["self-hosted", *map(sanitize_name, self.labels), STATE_LABEL, COMMAND_LABEL, FORMATS_LABEL],
            "timeout-minutes": JOB_MINUTES,
            "env": env,
            "outputs": {name: "${{ steps.step.outputs." + name + " }}" for name in (*outputs, "problem")},
            "steps": steps,
        }

    def encode(self, jobs: Document) -> str:
        triggers: Document = {"workflow_dispatch": {}}
        if self.crons:
            triggers["schedule"] = [{"cron": cron} for cron in self.crons]
        return json.dumps(
            {"name": self.name or self._title, "on": triggers, "jobs": jobs}, ensure_ascii=False, indent=1
        )
