"""Finds the workflows and jobs that `coterie act` means, by act's rules; draws and lists them, and reads their values.

Values come from options and files; single ones win over files, as with act.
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
"""Variables that say what the `github` context holds."""


@dataclass(frozen=True, slots=True)
class FoundWorkflow:
    """A workflow, and the jobs of it that are meant, each with its stage."""

    path: Path
    workflow: WorkflowFile
    needs: Mapping[str, tuple[str, ...]]
    jobs: Mapping[str, int]

    @property
    def name(self) -> str:
        """The name of the workflow, else of its file."""
        return self.workflow.name or self.path.name

    @property
    def events(self) -> tuple[str, ...]:
        """The events that it listens to."""
        return tuple(trigger.event for trigger in self.workflow.triggers)

    def only(self, job: str) -> "FoundWorkflow | None":
        """This file with one job and what that needs; None where it has no such job."""
        wanted = [key for key in self.needs if fold(key) == fold(job)]
        for key in wanted:
            wanted += [need for need in self.needs[key] if need not in wanted]
        return FoundWorkflow(self.path, self.workflow, self.needs, _stages(self.needs, wanted)) if wanted else None


def find_workflows(path: Path, recurse: bool) -> tuple[list[FoundWorkflow], bool]:
    """The workflow at `path`, or all below it; and whether all are valid: what is wrong is told. Raises UserError."""
    if not path.exists():
        raise UserError(f"there is no {path}", "go to the top of the repository, or name a workflow with -W")
    found, errors = read_workflows(path, recurse)
    for error in errors:
        print_error(error, as_json=False)
    return found, not errors


def read_workflows(path: Path, recurse: bool) -> tuple[list[FoundWorkflow], list[UserError]]:
    """Reads the workflows that can be read, and lists the errors of the others."""
    found: list[FoundWorkflow] = []
    errors: list[UserError] = []
    for file in _files_below(path, recurse) if path.is_dir() else [path]:
        try:
            workflow, _, needs = read_workflow(_short(file), workflow_text(file))
        except UserError as error:
            errors.append(error)
        else:
            found.append(FoundWorkflow(file, workflow, needs, _stages(needs, needs)))
    return found, errors


def usual_event(found: Sequence[FoundWorkflow], detect: bool) -> str:
    """The event of a run for which none is named: the only one that there is, else push."""
    events: list[str] = []
    for each in found:  # one that shares an event with those before it adds none
        if not set(events).intersection(each.events):
            events += each.events
    return min(events) if len(events) == 1 or (detect and events) else USUAL_EVENT


def meant(found: Sequence[FoundWorkflow], event: str | None, job: str | None) -> list[FoundWorkflow]:
    """The workflows that have the job, else those that listen to the event, else all."""
    if job is not None:
        return [one for each in found if (one := each.only(job)) is not None]
    return [each for each in found if event is None or event in each.events]


def _files_below(folder: Path, recurse: bool) -> list[Path]:
    files = folder.rglob("*") if recurse else folder.iterdir()
    return sorted(file for file in files if file.suffix in (".yml", ".yaml") and file.is_file())


def _stages(needs: Mapping[str, tuple[str, ...]], keys: Collection[str]) -> dict[str, int]:
    found, _ = stages({key: needs[key] for key in needs if key in keys})
    return found


def _short(path: Path) -> str:
    """The path as one would type it here."""
    return os.path.relpath(path) if path.is_relative_to(Path.cwd()) else str(path)


def print_jobs(found: Sequence[FoundWorkflow]) -> None:
    """act's table, with its columns and widths: programs read it."""
    rows = sorted(
        (
            (str(stage), job.key, job.name or job.key, each.name, each.path.name, ",".join(each.events))
            for each in found
            for job in each.workflow.jobs
            if (stage := each.jobs.get(job.key)) is not None
        ),
        key=lambda row: int(row[0]),
    )
    widths = [max(map(len, column)) + 2 for column in zip(HEADINGS, *rows, strict=True)]
    widths[-1] -= 2
    for row in (HEADINGS, *rows):
        print(harmless("".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True))))
    if len({row[1] for row in rows}) < len(rows):
        print("\nSeveral workflows have a job of the same name: choose one of them with -W FILE.")


def print_graph(found: Sequence[FoundWorkflow]) -> None:
    """A drawing of each workflow."""
    from coterie.engine.pictures.drawing import Drawing, DrawnNode
    from coterie.engine.pictures.text import text

    for number, each in enumerate(found):
        jobs = sorted((job for job in each.workflow.jobs if job.key in each.jobs), key=lambda job: each.jobs[job.key])
        place = {job.key: number for number, job in enumerate(jobs)}
        nodes = [DrawnNode(job.key, job.key, job.name or "", None, each.jobs[job.key]) for job in jobs]
        edges = [(place[need], place[job.key]) for job in jobs for need in each.needs[job.key]]
        ascii_only = "utf" not in (sys.stdout.encoding or "").lower()
        print(harmless(f"{chr(10) if number else ''}{each.name}"))
        print(text(Drawing(each.name, nodes, edges), shutil.get_terminal_size().columns, ascii_only), end="")


def values_given(options: Mapping[str, Any], folder: Path) -> GivenValues:
    """The secrets and variables, by name in upper case. Asks for secrets that have no value. Raises UserError."""
    from coterie.forge.tokens import token_of_gh  # `coterie act --list` does without

    secrets = _named(options["secret"], _file(folder, options["secret_file"], ".secrets"))
    if TOKEN_NAME not in secrets and (token := token_of_gh()):
        secrets[TOKEN_NAME] = token
    return GivenValues(secrets, _named(options["var"], _file(folder, options["var_file"], ".vars")))


def environment_given(options: Mapping[str, Any], folder: Path) -> dict[str, str]:
    """The variables of every step; one that is named without a value is empty. Raises UserError."""
    given = {**_file(folder, options["env_file"], ".env"), **_pairs(options["env"], lambda _: "")}
    return {**given, "ACT": "true"}


def inputs_given(options: Mapping[str, Any], folder: Path) -> dict[str, str]:
    """The inputs. Raises UserError."""
    return {**_file(folder, options["input_file"], ".input"), **_pairs(options["input"], lambda _: "")}


def payload_given(options: Mapping[str, Any], folder: Path) -> dict[str, object]:
    """`github.event`, as far as a file tells it. Raises UserError."""
    return read_payload(folder / Path(options["eventpath"]).expanduser()) if options["eventpath"] else {}


def facts_given(options: Mapping[str, Any], folder: Path, env: Mapping[str, str]) -> dict[str, str]:
    """The user's facts about the repository, for the `github` context."""
    told = {fact: env[name] for name, fact in _FACTS.items() if env.get(name)}
    if options["defaultbranch"]:
        told["default_branch"] = options["defaultbranch"]
    if options["remote_name"] != USUAL_REMOTE and "repository" not in told:
        from coterie.cli.workflow.file import repository_of
        from coterie.source.git.git_command import ask_git

        told["repository"] = repository_of(ask_git(folder, "remote", "get-url", options["remote_name"]), str(folder))
    return told


def _named(texts: Iterable[str], others: Mapping[str, str]) -> dict[str, str]:
    given = {name.upper(): value for name, value in others.items()}
    given |= {name.upper(): value for name, value in _pairs(texts, _value_of).items()}
    return {name: checked_value(name, value) for name, value in given.items()}


def _value_of(name: str) -> str:
    return os.environ.get(name.upper()) or ask_secret(name.upper())


def _pairs(texts: Iterable[str], value_of: Callable[[str], str]) -> dict[str, str]:
    split = [text.partition("=") for text in texts]
    return {name: value if equals else value_of(name) for name, equals, value in split}


def _file(folder: Path, name: str, usual: str) -> dict[str, str]:
    """The values in a file, or in what a shell gives as <(COMMAND); it need not be there."""
    path = folder / Path(name).expanduser()
    if path.exists() and not path.is_dir():
        return read_dotenv(path, expand=True)
    if name not in ("", usual):
        say(f"there is no {path}: nothing is read from it")
    return {}
