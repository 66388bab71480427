"""Find the reusable workflows that a file calls, and validate the inputs and secrets of each call."""

import re
from collections.abc import Iterator, Mapping
from typing import Final

from coterie_protocols.workflow.diagnostics import Diagnostics
from coterie_protocols.workflow.expressions.template import OPEN
from coterie_protocols.workflow.expressions.values import fold_case, to_text
from coterie_protocols.workflow.model import Call, InputSpec, Interface, PlannedJob, Position, Submission
from coterie_protocols.workflow.syntax.action_reference import RepositoryAction, read_reference
from coterie_protocols.workflow.syntax.node_values import get_fields
from coterie_protocols.workflow.syntax.parser import JobFile, WorkflowFile, parse_workflow_untrusted

CALL: Final = "workflow_call"
CALL_DEPTH_MAX: Final = 9
"""The maximum nesting depth of calls, not counting the top-level workflow."""
CALLED_WORKFLOWS_MAX: Final = 50
"""The maximum number of distinct workflows that a run can call, directly or indirectly."""

WORKFLOWS_DIR: Final = ".github/workflows/"
"""The directory that contains reusable workflows."""

_REMOTE: Final = re.compile(r"([^/@]+/[^/@]+)/[^@]+@(.+)")
LOCAL_PREFIXES: Final = ("./", "$/")
"""The prefixes of references into the same repository."""


def resolve_call(uses: str, caller: str) -> str:
    """Return the canonical name of the workflow that the file `caller` refers to as `uses`.

    A local reference in a workflow from another repository resolves to that repository and ref.
    """
    if not uses.startswith(LOCAL_PREFIXES):
        return uses
    remote = None if caller.startswith("./") else _REMOTE.fullmatch(caller)
    return f"{remote[1]}/{uses[2:]}@{remote[2]}" if remote else f"./{uses[2:]}"


def find_called_workflows(text: str | bytes, caller: str = "") -> tuple[str, ...]:
    """Return the distinct reusable workflows that a file calls directly, or nothing if the file is invalid.

    If the file is itself a called workflow, `caller` is its canonical name.
    """
    workflow, _ = parse_workflow_untrusted(text)
    calls = [job.call for job in workflow.jobs if job.call] if workflow else []
    return tuple(dict.fromkeys(resolve_call(call.uses, caller) for call in calls))


class CalledWorkflowCollector:
    """A worklist that collects the source of all workflows that a file calls, directly or indirectly.

    The caller is responsible for fetching each workflow.
    """

    def __init__(self, text: str) -> None:
        self.sources: dict[str, str] = {}
        """The source of each workflow, by canonical name. `check_calls` reports missing workflows."""
        self._pending = list(find_called_workflows(text))

    def iter_pending(self) -> Iterator[str]:
        """Yield each workflow name once. The caller must `add` its source before it requests the next name."""
        seen: set[str] = set()
        while self._pending and len(self.sources) <= CALLED_WORKFLOWS_MAX:
            name = self._pending.pop()
            if name not in seen:
                seen.add(name)
                yield name

    def add(self, name: str, text: str) -> None:
        """Add the source of a called workflow, and queue the workflows that it calls."""
        self.sources[name] = text
        self._pending += find_called_workflows(text, name)


def format_workflow_ref(submission: Submission) -> str:
    """Return the workflow's reference as `owner/repository/path@ref`. A call's ref is as written in `uses`."""
    file, git = submission.plan.file, submission.git
    return file if find_remote_call(submission) else f"{git.repository}/{file.removeprefix('./')}@{git.ref}"


def find_remote_call(submission: Submission) -> RepositoryAction | None:
    """Return the reference by which the workflow was called, unless the workflow is part of the run's commit."""
    reference = read_reference(submission.plan.file) if submission.git.workflow_ref else None
    return reference if isinstance(reference, RepositoryAction) else None


def get_declared_outputs(submission: Submission, job: PlannedJob) -> tuple[str, ...]:
    """Return the names of a job's outputs in file order. For a call, return the outputs of the called workflow."""
    if job.call is None:
        return tuple(job.outputs)
    workflow, _ = parse_workflow_untrusted(submission.files.get(resolve_call(job.call.uses, submission.plan.file), ""))
    return () if workflow is None else tuple(workflow.interface.outputs)


def check_calls(
    diagnostics: Diagnostics,
    workflow: WorkflowFile,
    files: Mapping[str, str],
    caller: str = "",
    depth_max: int = CALL_DEPTH_MAX,
) -> None:
    """Report errors in a workflow's calls. `files` contains the source of every called workflow."""
    if len(files) > CALLED_WORKFLOWS_MAX + 1:
        diagnostics.error(
            Position(1, 1), f"the run calls {len(files)} reusable workflows; the limit is {CALLED_WORKFLOWS_MAX}"
        )
        return
    called = _CalledWorkflows(files)
    for job in workflow.jobs:
        if job.call is None:
            continue
        name = resolve_call(job.call.uses, caller)
        callee = called.read(diagnostics, job, name)
        if callee is None:
            continue
        if called.compute_depth(name) > depth_max:
            diagnostics.error(job.nodes["uses"], f"Nested reusable workflow depth exceeded {depth_max}.")
        if CALL not in (trigger.event for trigger in callee.triggers):
            diagnostics.error(job.nodes["uses"], "workflow_call key is not defined in the referenced workflow.")
        _check_inputs(diagnostics, job, job.call, callee.interface)
        if job.call.secrets is not None:
            _check_secrets(diagnostics, job, job.call.secrets, callee.interface)


class _CalledWorkflows:
    """The called workflows of a run. Each is parsed only once."""

    def __init__(self, files: Mapping[str, str]) -> None:
        self._files = files
        self._parse_cache: dict[str, tuple[WorkflowFile | None, Diagnostics]] = {}
        self._depths: dict[str, int] = {}

    def read(self, diagnostics: Diagnostics, job: JobFile, name: str) -> WorkflowFile | None:
        """Parse the workflow that a job calls, and report its errors at the position of the call."""
        uses_node = job.nodes["uses"]
        if name not in self._files:
            diagnostics.error(uses_node, f"Unable to find reusable workflow '{name}'")
            return None
        workflow, callee_diagnostics = self._parse(name)
        for problem in callee_diagnostics.problems:
            if problem.severity == "error":
                line, column = problem.position.line, problem.position.column
                diagnostics.error(
                    uses_node, f"in the called workflow {name}, line {line}, column {column}: {problem.message}"
                )
        return workflow

    def compute_depth(self, name: str) -> int:
        """Return the length of the longest call chain that starts at this workflow. A cycle exceeds the limit."""
        if name not in self._depths:
            self._depths[name] = CALLED_WORKFLOWS_MAX  # returned if the workflow calls itself
            self._depths[name] = 1 + max((self.compute_depth(callee) for callee in self._iter_calls(name)), default=0)
        return self._depths[name]

    def _iter_calls(self, name: str) -> Iterator[str]:
        workflow = self._parse(name)[0] if name in self._files else None
        for job in workflow.jobs if workflow else ():
            if job.call:
                yield resolve_call(job.call.uses, name)

    def _parse(self, name: str) -> tuple[WorkflowFile | None, Diagnostics]:
        if name not in self._parse_cache:
            self._parse_cache[name] = parse_workflow_untrusted(self._files[name])
        return self._parse_cache[name]


def _check_inputs(diagnostics: Diagnostics, job: JobFile, call: Call, interface: Interface) -> None:
    declared = {fold_case(name): spec for name, spec in interface.inputs.items()}
    supplied = {fold_case(name) for name in call.with_}
    for name, spec in interface.inputs.items():
        if spec.required and fold_case(name) not in supplied:
            diagnostics.error(job.nodes["uses"], f"Input {name} is required, but not provided while calling.")
    for name, node in get_fields(job.nodes.get("with")).items():
        declared_spec = declared.get(fold_case(name))
        if declared_spec is None:
            diagnostics.error(node, f"Invalid input, {name} is not defined in the referenced workflow.")
        elif not _matches_input_type(call.with_[name], declared_spec):
            diagnostics.error(node, f"Unexpected value '{to_text(call.with_[name])}'")


def _matches_input_type(value: bool | float | str, spec: InputSpec) -> bool:
    if spec.type == "string" or (isinstance(value, str) and OPEN in value):
        return True
    return isinstance(value, bool) if spec.type == "boolean" else type(value) in (int, float)


def _check_secrets(diagnostics: Diagnostics, job: JobFile, secrets: Mapping[str, str], interface: Interface) -> None:
    declared, supplied = {fold_case(name) for name in interface.secrets}, {fold_case(name) for name in secrets}
    for name, required in interface.secrets.items():
        if required and fold_case(name) not in supplied:
            diagnostics.error(job.nodes["uses"], f"Secret {name} is required, but not provided while calling.")
    for name, node in get_fields(job.nodes.get("secrets")).items():
        if fold_case(name) not in declared:
            diagnostics.error(node, f"Invalid secret, {name} is not defined in the referenced workflow.")
