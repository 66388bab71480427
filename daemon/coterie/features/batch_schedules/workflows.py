"""Converts a scheduled engine workflow that has maps."""

import json
import shlex
from typing import Any

from coterie.engine.distributed.document import Distribution
from coterie.engine.distributed.job_builder import list_labels
from coterie.engine.distributed.payload import KEY, ROLE_VARIABLE, STEP_VARIABLE, RunOptions
from coterie.engine.distributed.scheduled import HEREDOC_DELIMITER, build_scheduled_workflow
from coterie.engine.planning.spec_document import spec_from_json
from coterie_protocols.names import BATCH_SUFFIX


def convert_workflow(document: dict[str, Any], machines: int) -> str:
    """Recover the arguments of `build_scheduled_workflow` from the jobs of one map, and build the workflow again."""
    jobs = document["jobs"]
    batches = next(job for job in jobs if job.endswith(BATCH_SUFFIX))
    # The job that gathers the results has the labels and variables of the schedule, and none of a step.
    gatherer = jobs[batches.removesuffix(BATCH_SUFFIX)]
    last_step = gatherer["steps"][-1]
    script = last_step["run"].split("\n")
    payload = json.loads(script[script.index(HEREDOC_DELIMITER) - 1])[KEY]
    spec = spec_from_json(payload["workflow"])
    options = payload["options"]
    slots = {
        list_labels([step]): options["maps"][step.id]["slots"] for step in spec.steps if step.id in options["maps"]
    }
    text = build_scheduled_workflow(
        spec,
        payload["inputs"],
        crons=(),
        timezone="",
        labels=gatherer["runs-on"],
        python=shlex.split(script[0])[2] if script[0].startswith("command -v ") else None,
        env={name: value for name, value in last_step["env"].items() if name not in (STEP_VARIABLE, ROLE_VARIABLE)},
        source=any(step.get("uses") == "actions/checkout@v4" for step in jobs[batches]["steps"]),
        placement="job",
        distribution=Distribution(
            count_slots=lambda labels: slots.get(tuple(labels), 1),
            options=RunOptions(options["requirements"], options["returned_steps"], options["returns"]),
            env=gatherer.get("env", {}),
            count_machines=lambda _: machines,
        ),
    )
    return json.dumps({**json.loads(text), "on": document["on"]}, ensure_ascii=False, indent=1)
