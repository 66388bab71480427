"""Goes through the workflows of a folder, as GitHub does: what is wrong with one keeps no other from running."""

from collections.abc import Callable, Collection, Mapping
from pathlib import Path
from typing import Any, Final

from coterie.cli.render.output import print_error, say
from coterie.cli.workflow.file import git_facts
from coterie.cli.workflow.secret_options import read_payload
from coterie.local.preparation import NotInWorkflow, NotTriggered
from coterie.system.given_file import workflow_content
from coterie_protocols.errors import UserError, names_like
from coterie_protocols.workflow.expressions.values import fold
from coterie_protocols.workflow.parser import parse_workflow_untrusted
from coterie_protocols.workflow.trigger_filters import decide

PUSH: Final = "push"
"""The event of a whole folder, if the user names none."""
EXIT_INTERRUPTED: Final = 130


def files_in(folder: Path) -> list[Path]:
    """The workflow files of a folder. Raises UserError where there are none."""
    files = sorted(file for file in folder.iterdir() if file.suffix in (".yml", ".yaml"))
    if not files:
        raise UserError(f"{folder} has no workflow files", "name a FILE, or another folder")
    return files


def for_each(files: Collection[Path], call: Callable[[Path], int], as_json: bool) -> int:
    """Calls `call` with each file, and returns the greatest exit code. Errors are told, and the others go on.

    Files that the command does not mean are passed over. Raises UserError where that leaves none.
    """
    codes: list[int] = []
    told: set[str] = set()
    others: list[NotInWorkflow] = []
    for file in files:
        try:
            codes.append(call(file))
        except NotInWorkflow as error:
            say(f"{file} does not run: {error.message}")
            others.append(error)
        except UserError as error:
            if len(files) == 1:
                raise
            if error.message not in told:  # what is wrong with an option is so with every file
                print_error(error, as_json)
            told.add(error.message)
            codes.append(error.exit_code)
        if EXIT_INTERRUPTED in codes:
            break
    if codes:
        return max(codes)
    hints = {error.hint for error in others}
    raise UserError("no workflow is left to run", hints.pop() if len(hints) == 1 else "name a FILE, or another --event")


def for_each_started(folder: Path, event: str, payload: Path | None, call: Callable[[Path], int], as_json: bool) -> int:
    """Calls `call` for each file of a folder that an event starts; `payload` is the file with the event's payload."""
    git = git_facts(folder)
    known = {} if payload is None else read_payload(payload)

    def start(file: Path) -> int:
        _require_start(file, event, known, git)
        return call(file)

    return for_each(files_in(folder), start, as_json)


def jobs_by_file(files: Collection[Path], wanted: Collection[str]) -> dict[Path, tuple[str, ...]]:
    """The files that have any of the wanted jobs, each with those that it has.

    A file that cannot be read may have those that no other has. Raises UserError for a job that none can have.
    """
    found = {file: _jobs_in(file) for file in files}
    known = {name for names in found.values() for name in names or ()}
    missing = tuple(name for name in wanted if fold(name) not in {fold(each) for each in known})
    if missing and None not in found.values():
        raise UserError(f"no workflow has a job {missing[0]!r}", names_like(missing[0], sorted(known)))
    if missing:
        say(f"no workflow that can be read has a job {missing[0]!r}")
    there = {
        file: missing if names is None else tuple(name for name in wanted if fold(name) in map(fold, names))
        for file, names in found.items()
    }
    return {file: names for file, names in there.items() if names}


def _jobs_in(file: Path) -> list[str] | None:
    workflow, _ = parse_workflow_untrusted(workflow_content(file))
    return None if workflow is None else [job.key for job in workflow.jobs]


def _require_start(file: Path, event: str, payload: Mapping[str, Any], git: Mapping[str, str]) -> None:
    """Raises NotTriggered where the event does not start the workflow; one that cannot be read is told elsewhere."""
    workflow, _ = parse_workflow_untrusted(workflow_content(file))
    if workflow is None:
        return
    if event == PUSH and "ref" in git:
        payload = {"ref": git["ref"], **payload}
    if not payload and event in [trigger.event for trigger in workflow.triggers]:
        return  # nobody knows more of the event
    decision = decide(workflow.triggers, event, payload, None)
    if not decision.starts:
        raise NotTriggered(decision.reason)
