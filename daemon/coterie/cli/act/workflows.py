"""Select, list and draw workflows by act's rules, and read their secrets, variables and inputs.

As in act, values on the command line take precedence over values in files.
"""

import os
import shutil
import sys
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from coterie.cli.render.output import print_error, print_message, sanitize_output
from coterie.cli.workflow.secret_options import SecretsAndVariables, prompt_secret, read_dotenv, read_payload
from coterie.system.input_files import read_workflow_text
from coterie_protocols.errors import UserError
from coterie_protocols.workflow.expressions.values import fold_case
from coterie_protocols.workflow.planning.plan import compute_stages, read_workflow
from coterie_protocols.workflow.run_metadata import RunMetadata
from coterie_protocols.workflow.secrets.secret_validation import TOKEN_NAME, validate_value
from coterie_protocols.workflow.syntax.parser import WorkflowFile

DEFAULT_EVENT: Final = "push"
HEADINGS = ("Stage", "Job ID", "Job name", "Workflow name", "Workflow file", "Events")
DEFAULT_REMOTE: Final = "origin"
_CONTEXT_VARIABLES: Final = {
    f"GITHUB_{name.upper()}": name
    for name in ("repository", "ref", "ref_name", "ref_type", "sha", "head_ref", "base_ref")
}
"""Environment variables that override fields of the `github` context."""


@dataclass(frozen=True, slots=True)
class ActWorkflow:
    """A workflow with its selected jobs, each mapped to its stage."""

    path: Path
    workflow: WorkflowFile
    needs: Mapping[str, tuple[str, ...]]
    jobs: Mapping[str, int]

    @property
    def name(self) -> str:
        """The workflow's name, or else its file name."""
        return self.workflow.name or self.path.name

    @property
    def events(self) -> tuple[str, ...]:
        """The events that trigger the workflow."""
        return tuple(trigger.event for trigger in self.workflow.triggers)

    def find_jobs(self, names: Collection[str]) -> list[str]:
        """Return the keys of the named jobs that this workflow has."""
        return [key for key in self.needs if fold_case(key) in map(fold_case, names)]

    def select_jobs(self, names: Collection[str]) -> "ActWorkflow | None":
        """Return this workflow reduced to the named jobs and their dependencies, or None if it has none of them."""
        selected = self.find_jobs(names)
        for key in selected:
            selected += [need for need in self.needs[key] if need not in selected]
        return (
            ActWorkflow(self.path, self.workflow, self.needs, _compute_stages(self.needs, selected))
            if selected
            else None
        )


def find_workflows(path: Path, recurse: bool) -> tuple[list[ActWorkflow], bool]:
    """Return the workflows at or under `path`, and whether all of them are valid. Print validation errors.

    Raise UserError if `path` does not exist.
    """
    if not path.exists():
        raise UserError(f"{path} does not exist", "run this from the repository root, or pass a workflow with -W")
    workflows, errors = read_workflows(path, recurse)
    for error in errors:
        print_error(error, as_json=False)
    return workflows, not errors


def read_workflows(path: Path, recurse: bool) -> tuple[list[ActWorkflow], list[UserError]]:
    """Return the valid workflows and the errors of the invalid ones."""
    workflows: list[ActWorkflow] = []
    errors: list[UserError] = []
    for file in _list_workflow_files(path, recurse) if path.is_dir() else [path]:
        try:
            workflow, _, needs = read_workflow(_shorten_path(file), read_workflow_text(file))
        except UserError as error:
            errors.append(error)
        else:
            workflows.append(ActWorkflow(file, workflow, needs, _compute_stages(needs, needs)))
    return workflows, errors


def choose_default_event(workflows: Sequence[ActWorkflow], detect: bool) -> str:
    """Return the event to use when none is specified: the workflows' only event, or else push."""
    events: list[str] = []
    for entry in workflows:  # A workflow that shares an event with an earlier one adds no events.
        if not set(events).intersection(entry.events):
            events += entry.events
    return min(events) if len(events) == 1 or (detect and events) else DEFAULT_EVENT


def select_workflows(workflows: Sequence[ActWorkflow], event: str | None, jobs: Collection[str]) -> list[ActWorkflow]:
    """Select workflows by job if any is specified, otherwise by event, otherwise all of them."""
    if jobs:
        return [reduced for entry in workflows if (reduced := entry.select_jobs(jobs)) is not None]
    return [entry for entry in workflows if event is None or event in entry.events]


def _list_workflow_files(directory: Path, recurse: bool) -> list[Path]:
    files = directory.rglob("*") if recurse else directory.iterdir()
    return sorted(file for file in files if file.suffix in (".yml", ".yaml") and file.is_file())


def _compute_stages(needs: Mapping[str, tuple[str, ...]], keys: Collection[str]) -> dict[str, int]:
    job_stages, _ = compute_stages({key: needs[key] for key in needs if key in keys})
    return job_stages


def _shorten_path(path: Path) -> str:
    """Return `path` relative to the working directory if it is inside it."""
    return os.path.relpath(path) if path.is_relative_to(Path.cwd()) else str(path)


def print_jobs(workflows: Sequence[ActWorkflow]) -> None:
    """Print act's job table. Programs parse it, so the columns and widths must match act's."""
    rows = sorted(
        (
            (str(stage), job.key, job.name or job.key, entry.name, entry.path.name, ",".join(entry.events))
            for entry in workflows
            for job in entry.workflow.jobs
            if (stage := entry.jobs.get(job.key)) is not None
        ),
        key=lambda row: int(row[0]),
    )
    widths = [max(map(len, column)) + 2 for column in zip(HEADINGS, *rows, strict=True)]
    widths[-1] -= 2
    for row in (HEADINGS, *rows):
        print(sanitize_output("".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True))))
    if len({row[1] for row in rows}) < len(rows):
        print("\nSeveral workflows have a job with the same name; select one with -W FILE.")


def print_graph(workflows: Sequence[ActWorkflow]) -> None:
    """Draw the job graph of each workflow."""
    from coterie.engine.rendering.diagram import Diagram, DiagramNode
    from coterie.engine.rendering.text import render_text

    for number, entry in enumerate(workflows):
        jobs = sorted(
            (job for job in entry.workflow.jobs if job.key in entry.jobs), key=lambda job: entry.jobs[job.key]
        )
        positions = {job.key: number for number, job in enumerate(jobs)}
        nodes = [DiagramNode(job.key, job.key, job.name or "", None, entry.jobs[job.key]) for job in jobs]
        edges = [(positions[need], positions[job.key]) for job in jobs for need in entry.needs[job.key]]
        ascii_only = "utf" not in (sys.stdout.encoding or "").lower()
        print(sanitize_output(f"{chr(10) if number else ''}{entry.name}"))
        print(render_text(Diagram(entry.name, nodes, edges), shutil.get_terminal_size().columns, ascii_only), end="")


def read_secrets_and_variables(options: Mapping[str, Any], directory: Path) -> SecretsAndVariables:
    """Return the secrets and variables with upper-case names. Prompt for secrets that have no value.

    Raise UserError on invalid input.
    """
    from coterie.forge.credentials.tokens import read_gh_token  # Not needed for `coterie act --list`.

    secrets = _merge_values(options["secret"], _read_values_file(directory, options["secret_file"], ".secrets"))
    if TOKEN_NAME not in secrets and (token := read_gh_token()):
        secrets[TOKEN_NAME] = token
    return SecretsAndVariables(
        secrets, _merge_values(options["var"], _read_values_file(directory, options["var_file"], ".vars"))
    )


def read_step_environment(options: Mapping[str, Any], directory: Path) -> dict[str, str]:
    """Return the environment variables for every step. A name without a value is set to the empty string."""
    variables = {
        **_read_values_file(directory, options["env_file"], ".env"),
        **_parse_pairs(options["env"], lambda _: ""),
    }
    return {**variables, "ACT": "true"}


def read_act_inputs(options: Mapping[str, Any], directory: Path) -> dict[str, str]:
    return {
        **_read_values_file(directory, options["input_file"], ".input"),
        **_parse_pairs(options["input"], lambda _: ""),
    }


def read_act_payload(options: Mapping[str, Any], directory: Path) -> dict[str, object]:
    """Read `github.event` from the --eventpath file. Raise UserError if the file is invalid."""
    path = options["eventpath"]
    return read_payload(directory / Path(path).expanduser(), "--eventpath") if path else {}


def read_git_overrides(options: Mapping[str, Any], directory: Path, env: Mapping[str, str]) -> RunMetadata:
    """Return the user's overrides for the repository fields of the `github` context."""
    overrides = RunMetadata(**{fact: env[name] for name, fact in _CONTEXT_VARIABLES.items() if env.get(name)})
    if options["defaultbranch"]:
        overrides |= RunMetadata(default_branch=options["defaultbranch"])
    if options["remote_name"] != DEFAULT_REMOTE and not overrides.repository:
        from coterie.source.git.git_command import query_git
        from coterie.source.git.repository_names import derive_full_name

        url = query_git(directory, "remote", "get-url", options["remote_name"])
        overrides |= RunMetadata(repository=derive_full_name(str(directory), url))
    return overrides


def _merge_values(assignments: Iterable[str], file_values: Mapping[str, str]) -> dict[str, str]:
    merged = {name.upper(): value for name, value in file_values.items()}
    merged |= {name.upper(): value for name, value in _parse_pairs(assignments, _resolve_secret).items()}
    return {name: validate_value(name, value) for name, value in merged.items()}


def _resolve_secret(name: str) -> str:
    return os.environ.get(name.upper()) or prompt_secret(name.upper())


def _parse_pairs(assignments: Iterable[str], resolve_value: Callable[[str], str]) -> dict[str, str]:
    split = [text.partition("=") for text in assignments]
    return {name: value if equals else resolve_value(name) for name, equals, value in split}


def _read_values_file(directory: Path, name: str, default_name: str) -> dict[str, str]:
    """Read values from a file or a process substitution, <(COMMAND). A missing file has no values."""
    path = directory / Path(name).expanduser()
    if path.exists() and not path.is_dir():
        return read_dotenv(path, expand=True)
    if name not in ("", default_name):
        print_message(f"ignoring {path}: no such file")
    return {}
