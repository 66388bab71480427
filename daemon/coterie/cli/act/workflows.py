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

from coterie.cli.render.output import harmless, print_error, say
from coterie.cli.workflow.secret_options import GivenValues, ask_secret, read_dotenv, read_payload
from coterie.system.given_file import workflow_text
from coterie_protocols.errors import UserError
from coterie_protocols.workflow.expressions.values import fold
from coterie_protocols.workflow.parser import WorkflowFile
from coterie_protocols.workflow.plan import read_workflow, stages
from coterie_protocols.workflow.value_names import TOKEN_NAME, checked_value

USUAL_EVENT: Final = "push"
HEADINGS = ("Stage", "Job ID", "Job name", "Workflow name", "Workflow file", "Events")
USUAL_REMOTE: Final = "origin"
_FACTS: Final = {
    f"GITHUB_{name.upper()}": name
    for name in ("repository", "ref", "ref_name", "ref_type", "sha", "head_ref", "base_ref")
}
"""Environment variables that override fields of the `github` context."""


@dataclass(frozen=True, slots=True)
class FoundWorkflow:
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

    def only(self, job: str) -> "FoundWorkflow | None":
        """Return this workflow reduced to `job` and its dependencies, or None if there is no such job."""
        selected = [key for key in self.needs if fold(key) == fold(job)]
        for key in selected:
            selected += [need for need in self.needs[key] if need not in selected]
        return FoundWorkflow(self.path, self.workflow, self.needs, _stages(self.needs, selected)) if selected else None


def find_workflows(path: Path, recurse: bool) -> tuple[list[FoundWorkflow], bool]:
    """Return the workflows at or under `path`, and whether all of them are valid. Print validation errors.

    Raise UserError if `path` does not exist.
    """
    if not path.exists():
        raise UserError(f"{path} does not exist", "run this from the repository root, or pass a workflow with -W")
    workflows, errors = read_workflows(path, recurse)
    for error in errors:
        print_error(error, as_json=False)
    return workflows, not errors


def read_workflows(path: Path, recurse: bool) -> tuple[list[FoundWorkflow], list[UserError]]:
    """Return the valid workflows and the errors of the invalid ones."""
    workflows: list[FoundWorkflow] = []
    errors: list[UserError] = []
    for file in _files_below(path, recurse) if path.is_dir() else [path]:
        try:
            workflow, _, needs = read_workflow(_short(file), workflow_text(file))
        except UserError as error:
            errors.append(error)
        else:
            workflows.append(FoundWorkflow(file, workflow, needs, _stages(needs, needs)))
    return workflows, errors


def usual_event(workflows: Sequence[FoundWorkflow], detect: bool) -> str:
    """Return the event to use when none is specified: the workflows' only event, or else push."""
    events: list[str] = []
    for entry in workflows:  # A workflow that shares an event with an earlier one adds no events.
        if not set(events).intersection(entry.events):
            events += entry.events
    return min(events) if len(events) == 1 or (detect and events) else USUAL_EVENT


def meant(workflows: Sequence[FoundWorkflow], event: str | None, job: str | None) -> list[FoundWorkflow]:
    """Select workflows by job if one is specified, otherwise by event, otherwise all of them."""
    if job is not None:
        return [reduced for entry in workflows if (reduced := entry.only(job)) is not None]
    return [entry for entry in workflows if event is None or event in entry.events]


def _files_below(directory: Path, recurse: bool) -> list[Path]:
    files = directory.rglob("*") if recurse else directory.iterdir()
    return sorted(file for file in files if file.suffix in (".yml", ".yaml") and file.is_file())


def _stages(needs: Mapping[str, tuple[str, ...]], keys: Collection[str]) -> dict[str, int]:
    job_stages, _ = stages({key: needs[key] for key in needs if key in keys})
    return job_stages


def _short(path: Path) -> str:
    """Return `path` relative to the working directory if it is inside it."""
    return os.path.relpath(path) if path.is_relative_to(Path.cwd()) else str(path)


def print_jobs(workflows: Sequence[FoundWorkflow]) -> None:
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
        print(harmless("".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True))))
    if len({row[1] for row in rows}) < len(rows):
        print("\nSeveral workflows have a job with the same name; select one with -W FILE.")


def print_graph(workflows: Sequence[FoundWorkflow]) -> None:
    """Draw the job graph of each workflow."""
    from coterie.engine.pictures.drawing import Drawing, DrawnNode
    from coterie.engine.pictures.text import text

    for number, entry in enumerate(workflows):
        jobs = sorted(
            (job for job in entry.workflow.jobs if job.key in entry.jobs), key=lambda job: entry.jobs[job.key]
        )
        positions = {job.key: number for number, job in enumerate(jobs)}
        nodes = [DrawnNode(job.key, job.key, job.name or "", None, entry.jobs[job.key]) for job in jobs]
        edges = [(positions[need], positions[job.key]) for job in jobs for need in entry.needs[job.key]]
        ascii_only = "utf" not in (sys.stdout.encoding or "").lower()
        print(harmless(f"{chr(10) if number else ''}{entry.name}"))
        print(text(Drawing(entry.name, nodes, edges), shutil.get_terminal_size().columns, ascii_only), end="")


def values_given(options: Mapping[str, Any], directory: Path) -> GivenValues:
    """Return the secrets and variables with upper-case names. Prompt for secrets that have no value.

    Raise UserError on invalid input.
    """
    from coterie.forge.tokens import token_of_gh  # Not needed for `coterie act --list`.

    secrets = _named(options["secret"], _file(directory, options["secret_file"], ".secrets"))
    if TOKEN_NAME not in secrets and (token := token_of_gh()):
        secrets[TOKEN_NAME] = token
    return GivenValues(secrets, _named(options["var"], _file(directory, options["var_file"], ".vars")))


def environment_given(options: Mapping[str, Any], directory: Path) -> dict[str, str]:
    """Return the environment variables for every step. A name without a value is set to the empty string."""
    variables = {**_file(directory, options["env_file"], ".env"), **_pairs(options["env"], lambda _: "")}
    return {**variables, "ACT": "true"}


def inputs_given(options: Mapping[str, Any], directory: Path) -> dict[str, str]:
    return {**_file(directory, options["input_file"], ".input"), **_pairs(options["input"], lambda _: "")}


def payload_given(options: Mapping[str, Any], directory: Path) -> dict[str, object]:
    """Read `github.event` from the --eventpath file. Raise UserError if the file is invalid."""
    return read_payload(directory / Path(options["eventpath"]).expanduser()) if options["eventpath"] else {}


def facts_given(options: Mapping[str, Any], directory: Path, env: Mapping[str, str]) -> dict[str, str]:
    """Return the user's overrides for the repository fields of the `github` context."""
    overrides = {fact: env[name] for name, fact in _FACTS.items() if env.get(name)}
    if options["defaultbranch"]:
        overrides["default_branch"] = options["defaultbranch"]
    if options["remote_name"] != USUAL_REMOTE and "repository" not in overrides:
        from coterie.cli.workflow.file import repository_of
        from coterie.source.git.git_command import ask_git

        overrides["repository"] = repository_of(
            ask_git(directory, "remote", "get-url", options["remote_name"]), str(directory)
        )
    return overrides


def _named(assignments: Iterable[str], file_values: Mapping[str, str]) -> dict[str, str]:
    merged = {name.upper(): value for name, value in file_values.items()}
    merged |= {name.upper(): value for name, value in _pairs(assignments, _value_of).items()}
    return {name: checked_value(name, value) for name, value in merged.items()}


def _value_of(name: str) -> str:
    return os.environ.get(name.upper()) or ask_secret(name.upper())


def _pairs(assignments: Iterable[str], resolve_value: Callable[[str], str]) -> dict[str, str]:
    split = [text.partition("=") for text in assignments]
    return {name: value if equals else resolve_value(name) for name, equals, value in split}


def _file(directory: Path, name: str, default_name: str) -> dict[str, str]:
    """Read values from a file or a process substitution, <(COMMAND). A missing file has no values."""
    path = directory / Path(name).expanduser()
    if path.exists() and not path.is_dir():
        return read_dotenv(path, expand=True)
    if name not in ("", default_name):
        say(f"ignoring {path}: no such file")
    return {}
