"""Applies edits of the workflow file to the steps of a running job, where that is possible."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from coterie.actions.runner.steps.step_context import format_raw_title
from coterie.actions.runner.steps.step_use import StepInstance
from coterie_protocols.errors import UserError
from coterie_protocols.workflow.diagnostics import format_problem
from coterie_protocols.workflow.model import Step
from coterie_protocols.workflow.secrets.secret_usage import find_job_secrets
from coterie_protocols.workflow.syntax import yaml_nodes
from coterie_protocols.workflow.syntax.parser import parse_workflow_untrusted
from coterie_protocols.workflow.syntax.yaml_reader import read_yaml_untrusted

_NEW_RUN: Final = "needs a new run"


class WorkflowEdits:
    """The definition of the job `key` in the workflow `file`, whose original content is `text`."""

    def __init__(self, file: str, text: str, key: str, uses: Sequence[StepInstance]) -> None:
        self._file = file
        self._original = self._text = text
        self._key = key
        self._uses = {use.step.id: use for use in uses}

    def apply(self, text: str, current_id: str, is_inside_action: bool) -> list[str]:
        """Update the top-level step `current_id` and the later ones, and return notes for the user.

        `is_inside_action` is true if the current step is a composite action that has already started. Raise UserError
        if `text` is not a valid workflow.
        """
        if not text or text == self._text:
            return []
        old, new = self._parse_steps(self._text), self._parse_steps(text)
        if list(map(_get_structure, old)) != list(map(_get_structure, new)):
            return [f"{self._file} was not applied: adding, removing or moving steps, or changing `uses`, {_NEW_RUN}."]
        if self._find_secrets(text) - self._find_secrets(self._original):
            return [f"{self._file} was not applied: using another secret {_NEW_RUN}."]
        ids = list(self._uses)
        pending = ids[ids.index(current_id) + is_inside_action :] if current_id in ids else []
        notes: list[str] = []
        for before, after in zip(old, new, strict=True):
            if replace(before, position=after.position) == after:
                continue
            title = format_raw_title(StepInstance(after), "main")
            if after.id in pending:
                self._uses[after.id].step = after
                notes.append(f"Updated the step '{title}' from {self._file}.")
            else:
                notes.append(f"The step '{title}' has already started, so its change {_NEW_RUN}.")
        if self._read_other_keys(text) != self._read_other_keys(self._text):
            notes.append(f"The change to {self._file} outside this job's steps {_NEW_RUN}.")
        self._text = text
        return notes

    def _parse_steps(self, text: str) -> Sequence[Step]:
        workflow, diagnostics = parse_workflow_untrusted(text)
        if workflow is None or diagnostics.failed:
            problem = next(problem for problem in diagnostics.problems if problem.severity == "error")
            raise UserError(format_problem(self._file, problem), "fix the workflow file, and retry")
        return next((job.steps for job in workflow.jobs if job.key == self._key), ())

    def _find_secrets(self, text: str) -> set[str]:
        return find_job_secrets(self._file, {self._file: text}, {self._key})

    def _read_other_keys(self, text: str) -> object:
        """Return the content of a valid workflow without this job's steps."""
        return _read_content(read_yaml_untrusted(text)[0], ("jobs", self._key, "steps"))


def _read_content(node: yaml_nodes.Node | None, omitted: tuple[str, ...] = ()) -> object:
    """Return a node's content without positions, and without the value at the path `omitted`."""
    match node:
        case yaml_nodes.Mapping():
            return {
                key.text: _read_content(value, omitted[1:] if omitted[:1] == (key.text,) else ())
                for key, value in node.entries
                if omitted != (key.text,)
            }
        case yaml_nodes.Sequence():
            return [_read_content(item) for item in node.items]
        case _:
            return node and node.text


def _get_structure(step: Step) -> tuple[object, ...]:
    """Return the parts of a step that the job has relied on since it started."""
    return step.id, step.uses, step.background, step.wait, step.cancel
