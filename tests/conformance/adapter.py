"""The functions that the drivers of the shared conformance data call."""

import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any, cast

from conformance.act_runner import run_case
from conformance.shared_data import CONFORMANCE_DIR
from coterie_protocols.workflow import expressions
from coterie_protocols.workflow.expressions.parser import HOST_FUNCTIONS
from coterie_protocols.workflow.model import Json, Problem
from coterie_protocols.workflow.planning.calls import CALL_DEPTH_MAX
from coterie_protocols.workflow.planning.plan import UnplannableWorkflow, read_workflow
from coterie_protocols.workflow.syntax.parser import JobFile
from coterie_protocols.workflow.syntax.yaml_reader import DEPTH_MAX


def evaluate(expression: str, contexts: Mapping[str, Json]) -> Json:
    """Evaluate `expression` with only `contexts` available."""
    tree = expressions.parse_expression(expression, [name.lower() for name in contexts], HOST_FUNCTIONS)
    return expressions.evaluate(tree, contexts)


def parse(name: str, text: str, files: Mapping[str, str] | None) -> dict[str, Json]:
    """Return a file's jobs and warnings, or its errors, in the format of GitHub's workflow parser."""
    header = _read_header(name)
    try:
        workflow, report, _ = read_workflow(
            name,
            text,
            files,
            depth_max=_parse_limit(header, "max-depth", DEPTH_MAX),
            call_depth_max=_parse_limit(header, "max-nested-reusable-workflows-depth", CALL_DEPTH_MAX),
        )
    except UnplannableWorkflow as error:
        return {"errors": [_format_error(name, problem) for problem in error.problems]}
    warnings: list[Json] = [_format_error(name, problem) for problem in report.problems]
    return {"jobs": [_serialize_job(job) for job in workflow.jobs], "warnings": warnings}


def _read_header(name: str) -> str:
    """Return the first YAML document of a case. It holds the case's settings, which the driver does not pass on."""
    file = CONFORMANCE_DIR / "reader" / name.rpartition("/")[2]
    return file.read_bytes().decode().partition("---")[0] if file.is_file() else ""


def _parse_limit(header: str, setting: str, default: int) -> int:
    match = re.search(rf"^{setting}: (\d+)", header, re.MULTILINE)
    return int(match[1]) if match else default


def _format_error(name: str, problem: Problem) -> str:
    position = problem.holder or problem.position
    return f"{name} (Line: {position.line}, Col: {position.column}): {problem.message}"


def _serialize_job(job: JobFile) -> dict[str, Json]:
    steps: list[Json] = [
        {"id": step.id, "if": _add_status_check(step.if_) if step.run is not None or step.uses else None}
        for step in job.steps
    ]
    needs = cast(list[Json], [need.job for need in job.needs])
    return {"id": job.key, "needs": needs, "if": _add_status_check(job.if_), "steps": steps}


def _add_status_check(source: str | None) -> str:
    """Prefix the condition with `success() &&` if it has no status function, as GitHub does."""
    if not source:
        return "success()"
    has_status = expressions.has_status_function(expressions.parse_expression(source))
    return source if has_status else f"success() && ({source})"


def run(case: Mapping[str, Any], workdir: Path) -> dict[str, Any]:
    """Run a workflow from act's suite through `coterie run`."""
    return run_case(case, workdir)
