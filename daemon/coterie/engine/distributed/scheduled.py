"""Translates an engine workflow into a GitHub Actions workflow file that runs on a schedule."""

import json
from collections.abc import Mapping, Sequence
from shlex import quote
from typing import Any, Final

from coterie.engine.distributed.checks import Placement
from coterie.engine.distributed.document import (
    EVENT,
    ONE_SLOT,
    Distribution,
    plan_distribution,
)
from coterie.engine.distributed.job_builder import ANY_PEER
from coterie.engine.distributed.payload import EVENT_VARIABLE, KEY
from coterie.engine.model import Json, WorkflowSpec
from coterie.formats.generated_steps import PACKAGES_COMMAND
from coterie.formats.package_sources import split_sources
from coterie.generated.steps import escape_expressions
from coterie_protocols.names import DISPATCHER_LABEL, PILOT_LABEL
from coterie_protocols.resources import parse_resource_label

HEREDOC_DELIMITER: Final = "END_OF_WORKFLOW"
_SCRIPT: Final = f"""\
%scat > "$RUNNER_TEMP/workflow.json" <<'{HEREDOC_DELIMITER}'
%s
{HEREDOC_DELIMITER}
export GITHUB_EVENT_PATH="$RUNNER_TEMP/workflow.json"
%s
"""
_INTERPRETER_CHECK: Final = """\
command -v %s > /dev/null || {
  echo "::error::Jobs on this machine cannot access "%s". Add its directory to the isolation_shows setting."
  exit 1
}
"""


def build_scheduled_workflow(
    spec: WorkflowSpec,
    inputs: Mapping[str, Json],
    *,
    crons: Sequence[str],
    timezone: str,
    labels: Sequence[str],
    python: str | None,
    env: Mapping[str, str],
    source: bool,
    placement: Placement = "run",
    distribution: Distribution = ONE_SLOT,
) -> str:
    """Return a workflow file whose jobs run on machines with `labels`.

    `python` is the interpreter for its functions. `env` holds environment variables for the steps. They may contain
    GitHub Actions expressions, which is how secrets are passed.

    A schedule event has no payload, so the script embeds the workflow and substitutes it for the event file.
    Raise InvalidWorkflow, BadInputs or NotDistributableError.
    """
    plan = plan_distribution(spec, inputs, placement=placement, source=source, distribution=distribution)
    document: dict[str, Any] = json.loads(plan.text)
    zone = {"timezone": timezone} if timezone else {}
    document["on"] = {"schedule": [{"cron": cron, **zone} for cron in crons], EVENT: {}}
    payload = _encode_payload(plan.payload)
    # The hashes of a lock file are large, and every step has its own copy. Only the installation needs them.
    options = plan.payload[KEY]["options"]
    options = options | {"requirements": split_sources(options["requirements"])[0]}
    short_payload = _encode_payload({KEY: plan.payload[KEY] | {"options": options}})
    for job in document["jobs"].values():
        own_labels = job["runs-on"]
        job["runs-on"] = list(dict.fromkeys((ANY_PEER, *labels, *own_labels)))
        if DISPATCHER_LABEL in own_labels:
            job["runs-on"] = [label for label in job["runs-on"] if not parse_resource_label(label)]
            continue
        if PILOT_LABEL in own_labels:  # their last step has no script that could write the workflow
            job["steps"].insert(-1, {"name": "Write the workflow", "run": ":"})
            job["steps"][-1]["env"] |= {**env, EVENT_VARIABLE: "${{ runner.temp }}/workflow.json"}
        for step in job["steps"]:
            if "run" in step:
                embedded = payload if step["run"].startswith(PACKAGES_COMMAND) else short_payload
                step["run"] = _SCRIPT % (_build_interpreter_check(python), embedded, step["run"])
                if env:
                    step["env"] = {**env, **step.get("env", {})}
    return json.dumps(document, ensure_ascii=False, indent=1)


def _encode_payload(payload: Mapping[str, Json]) -> str:
    return escape_expressions(json.dumps(payload, ensure_ascii=False, separators=(",", ":")))


def _build_interpreter_check(python: str | None) -> str:
    return "" if python is None else _INTERPRETER_CHECK % (quote(python), quote(python))
