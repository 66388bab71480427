"""Translates an engine workflow into a GitHub Actions workflow file that runs on a schedule."""

import json
from collections.abc import Mapping, Sequence
from shlex import quote
from typing import Any, Final

from coterie.engine.distributed.document import (
    ANY_PEER,
    EVENT,
    WORKFLOW_JOB_ID,
    list_resource_labels,
    plan_distribution,
)
from coterie.engine.distributed.payload import COMMAND
from coterie.engine.model import Json, WorkflowSpec

HEREDOC_DELIMITER: Final = "END_OF_WORKFLOW"
_SCRIPT: Final = f"""\
%scat > "$RUNNER_TEMP/workflow.json" <<'{HEREDOC_DELIMITER}'
%s
{HEREDOC_DELIMITER}
export GITHUB_EVENT_PATH="$RUNNER_TEMP/workflow.json"
{COMMAND}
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
) -> str:
    """Return a workflow file that runs the whole workflow on one machine with `labels`.

    `python` is the interpreter for its functions. `env` holds environment variables for the steps. They may contain
    GitHub Actions expressions, which is how secrets are passed.

    A schedule event has no payload, so the script embeds the workflow and substitutes it for the event file. This works
    on peers of every release. Raise InvalidWorkflow, BadInputs or NotDistributableError.
    """
    plan = plan_distribution(spec, inputs, placement="run", source=source)
    document: dict[str, Any] = json.loads(plan.text)
    zone = {"timezone": timezone} if timezone else {}
    document["on"] = {"schedule": [{"cron": cron, **zone} for cron in crons], EVENT: {}}
    job = document["jobs"][WORKFLOW_JOB_ID]
    job["runs-on"] = [ANY_PEER, *labels, *list_resource_labels(spec.steps)]
    if env:
        job["steps"][-1]["env"] = dict(env)
    job["steps"][-1]["run"] = _SCRIPT % (_build_interpreter_check(python), _dump_payload(plan.payload))
    return json.dumps(document, ensure_ascii=False, indent=1)


def _build_interpreter_check(python: str | None) -> str:
    return "" if python is None else _INTERPRETER_CHECK % (quote(python), quote(python))


def _dump_payload(payload: Mapping[str, Json]) -> str:
    """Serialize a payload on one line, escaping anything that the runner would evaluate as an expression."""
    return json.dumps(payload, ensure_ascii=False, separators=(",", ":")).replace("${{", "$\\u007b{")
