"""Tests for the Actions workflows that run engine workflows on a schedule."""

import json
import subprocess
from pathlib import Path
from typing import Any

from coterie.engine.distributed.document import WORKFLOW_JOB_ID
from coterie.engine.distributed.payload import read_payload
from coterie.engine.distributed.scheduled import build_scheduled_workflow
from coterie.engine.model import StepSpec, WorkflowSpec
from coterie_protocols.workflow.planning.plan import plan_workflow

ODD = 'it\'s ${{ inputs.day }} $(true) `true` "ü"\n\\n END_OF_WORKFLOW'
SPEC = WorkflowSpec("etl", steps=(StepSpec("tell", "output", config={"values": {"told": ODD}}),))


def build_text(**changed: Any) -> str:
    options = {
        "crons": ["0 3 * * *"],
        "timezone": "",
        "labels": ["gpu"],
        "python": None,
        "env": {},
        "source": False,
        **changed,
    }
    return build_scheduled_workflow(SPEC, {"day": "monday"}, **options)


def get_script(text: str) -> str:
    script: str = json.loads(text)["jobs"][WORKFLOW_JOB_ID]["steps"][-1]["run"]
    return script


def run_script(script: str, directory: Path) -> subprocess.CompletedProcess[str]:
    """Run a script as a runner would, with a fake interpreter that prints the event."""
    python = directory / "python"
    python.write_text('#!/bin/sh\ncat "$GITHUB_EVENT_PATH"\n')
    python.chmod(0o755)
    env = {"PATH": "/usr/bin:/bin", "RUNNER_TEMP": str(directory), "COTERIE_PYTHON": str(python)}
    return subprocess.run(["bash", "-e", "-c", script], env=env, capture_output=True, text=True, check=False)


def test_schedules_and_labels_are_planned() -> None:
    text = build_text(crons=["0 3 * * *", "30 12 * * 1-5"], timezone="Europe/Berlin")
    plan = plan_workflow("etl.yml", text, event=None)
    assert plan.warnings == ()
    schedules = [pair for trigger in plan.triggers for pair in trigger.schedules]
    assert schedules == [("0 3 * * *", "Europe/Berlin"), ("30 12 * * 1-5", "Europe/Berlin")]
    (job,) = plan_workflow("etl.yml", text, event="schedule").jobs
    assert job.labels == ("self-hosted", "gpu", "coterie-0.6", "coterie-0.7", "coterie-0.8")


def test_secrets_reach_the_steps_by_variables() -> None:
    text = build_text(env={"PASSWORD": "${{ secrets.PASSWORD }}"})
    (job,) = plan_workflow("etl.yml", text, event="schedule").jobs
    assert dict(job.steps[-1].env) == {"PASSWORD": "${{ secrets.PASSWORD }}"}


def test_the_workflow_reaches_its_step_as_it_was_registered(tmp_path: Path) -> None:
    script = get_script(build_text())
    assert "${{" not in script
    spec, inputs, _ = read_payload(json.loads(run_script(script, tmp_path).stdout))
    assert (spec.steps[0].config, inputs) == (SPEC.steps[0].config, {"day": "monday"})


def test_inaccessible_interpreter_is_reported(tmp_path: Path) -> None:
    hidden = tmp_path / "it's" / "python"
    failed = run_script(get_script(build_text(python=str(hidden))), tmp_path)
    assert failed.returncode == 1
    assert failed.stdout == (
        f"::error::Jobs on this machine cannot access {hidden}. Add its directory to the isolation_shows setting.\n"
    )
    assert json.loads(run_script(get_script(build_text(python="sh")), tmp_path).stdout)["coterie"]
