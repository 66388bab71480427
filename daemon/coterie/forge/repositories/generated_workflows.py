"""Workflows that Coterie generates in order to show something as a run, with the usual statuses and notifications."""

import json
from collections.abc import Iterable
from typing import Final

from coterie_protocols.errors import UserError
from coterie_protocols.scheduling.authority.approval import APPROVAL_FILE, APPROVAL_JOB
from coterie_protocols.workflow.diagnostics import UnplannableWorkflow
from coterie_protocols.workflow.syntax.tags import read_tags_untrusted

ERRORS_MAX: Final = 10
MESSAGE_CHARS_MAX: Final = 500


def build_failing_workflow(path: str, text: str, event: str, error: UserError) -> str:
    """Return a workflow that stands in for the file `path` and fails with the file's errors as annotations."""
    file = _escape_command(path).replace(":", "%3A").replace(",", "%2C")
    commands = [f"::error file={file}::{_escape_command(error.message)}"]
    if isinstance(error, UnplannableWorkflow):
        commands = [
            f"::error file={file},line={problem.position.line},col={problem.position.column}::"
            + _escape_command(problem.message)
            for problem in error.problems[:ERRORS_MAX]
        ]
    step = {
        "name": _quote(error.message.partition("\n")[0].partition(". ")[0][:MESSAGE_CHARS_MAX]),
        "env": {"ERRORS": _quote("\n".join(commands))},
        "shell": "sh",
        "run": 'printf "%s\\n" "$ERRORS"; exit 1',
    }
    workflow = {"on": event, "jobs": {"invalid-workflow": _build_job(step)}}
    return _serialize(workflow, (tag.name for tag in read_tags_untrusted(text).tags))


def build_approval_workflow(repository_id: str, number: int, head: str) -> str:
    """Return the workflow whose only job stands for the approval of one head commit of a pull request."""
    step = {"shell": "sh", "run": "echo The workflows of this commit may run."}
    workflow = {
        "name": f"Approve pull request #{number} at {head[:7]}",
        "on": "pull_request",
        "concurrency": {"group": f"{APPROVAL_FILE}/{repository_id}/{number}", "cancel-in-progress": True},
        "jobs": {APPROVAL_JOB: _build_job(step)},
    }
    return _serialize(workflow, ())


def _build_job(step: object) -> dict[str, object]:
    return {"runs-on": "self-hosted", "permissions": {}, "steps": [step]}


def _serialize(workflow: object, tags: Iterable[str]) -> str:
    """Return a workflow's text. It keeps the tags of the original, which a machine's policy may require."""
    names = ", ".join(dict.fromkeys(tags))
    return (f"# P2P: {names}\n" if names else "") + json.dumps(workflow, indent=1, ensure_ascii=False)


def _quote(text: str) -> str:
    """Return text from a repository in a form that is neither evaluated nor rejected by the YAML parser."""
    printable = "".join(character if character.isprintable() or character == "\n" else " " for character in text)
    return printable.replace("${{", "$ {{")


def _escape_command(text: str) -> str:
    return text[:MESSAGE_CHARS_MAX].replace("%", "%25").replace("\r", "%0D").replace("\n", "%0A")
