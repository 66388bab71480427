"""Process the workflows in a directory. As on GitHub, an error in one does not prevent the others from running."""

from collections.abc import Callable, Collection, Mapping
from pathlib import Path
from typing import Any, Final

from coterie.cli.render.output import print_error, print_message
from coterie.cli.workflow.git_facts import read_git_facts
from coterie.cli.workflow.secret_options import read_payload
from coterie.system.input_files import read_workflow_bytes
from coterie_protocols.errors import UserError, suggest_names
from coterie_protocols.workflow.events.trigger_filters import decide
from coterie_protocols.workflow.expressions.values import fold_case
from coterie_protocols.workflow.planning.run_options import NotInWorkflow, NotTriggered
from coterie_protocols.workflow.run_metadata import RunMetadata
from coterie_protocols.workflow.syntax.parser import parse_workflow_untrusted

PUSH: Final = "push"
"""The default event when a whole directory is run."""
EXIT_INTERRUPTED: Final = 130


def list_workflow_files(directory: Path) -> list[Path]:
    """Return the workflow files in a directory. Raise UserError if there are none."""
    files = sorted(file for file in directory.iterdir() if file.suffix in (".yml", ".yaml"))
    if not files:
        raise UserError(f"{directory} has no workflow files", "pass a FILE or another directory")
    return files


def process_workflows(files: Collection[Path], call: Callable[[Path], int], as_json: bool) -> int:
    """Call `call` for each file and return the highest exit code. An error is printed and does not stop the loop.

    Files that the command's options do not select are skipped. Raise UserError if all files are skipped.
    """
    codes: list[int] = []
    reported: set[str] = set()
    skipped: list[NotInWorkflow] = []
    for file in files:
        try:
            codes.append(call(file))
        except NotInWorkflow as error:
            print_message(f"skipping {file}: {error.message}")
            skipped.append(error)
        except UserError as error:
            if len(files) == 1:
                raise
            if error.message not in reported:  # an invalid option causes the same error for every file
                print_error(error, as_json)
            reported.add(error.message)
            codes.append(error.exit_code)
        if EXIT_INTERRUPTED in codes:
            break
    if codes:
        return max(codes)
    hints = {error.hint for error in skipped}
    raise UserError("no workflow matches", hints.pop() if len(hints) == 1 else "pass a FILE or another --event")


def process_triggered_workflows(
    directory: Path, event: str, payload: Path | None, call: Callable[[Path], int], as_json: bool
) -> int:
    """Call `call` for each workflow in a directory that `event` triggers. `payload` is the event payload file."""
    git = read_git_facts(directory)
    event_payload = {} if payload is None else read_payload(payload)

    def start(file: Path) -> int:
        _require_trigger(file, event, event_payload, git)
        return call(file)

    return process_workflows(list_workflow_files(directory), start, as_json)


def group_jobs_by_file(files: Collection[Path], requested: Collection[str]) -> dict[Path, tuple[str, ...]]:
    """Map each file to the requested jobs that it contains, omitting files that contain none.

    A job that is not found is assumed to be in one of the unreadable files. Raise UserError if a job is not found and
    every file is readable.
    """
    keys_by_file = {file: _read_job_keys(file) for file in files}
    all_keys = {name for names in keys_by_file.values() for name in names or ()}
    missing = tuple(name for name in requested if fold_case(name) not in {fold_case(key) for key in all_keys})
    if missing and None not in keys_by_file.values():
        raise UserError(f"no workflow has a job {missing[0]!r}", suggest_names(missing[0], sorted(all_keys)))
    if missing:
        print_message(f"no readable workflow has a job {missing[0]!r}")
    matches = {
        file: missing
        if names is None
        else tuple(name for name in requested if fold_case(name) in map(fold_case, names))
        for file, names in keys_by_file.items()
    }
    return {file: names for file, names in matches.items() if names}


def _read_job_keys(file: Path) -> list[str] | None:
    workflow, _ = parse_workflow_untrusted(read_workflow_bytes(file))
    return None if workflow is None else [job.key for job in workflow.jobs]


def _require_trigger(file: Path, event: str, payload: Mapping[str, Any], git: RunMetadata) -> None:
    """Raise NotTriggered if the event does not trigger the workflow. Parse errors are reported elsewhere."""
    workflow, _ = parse_workflow_untrusted(read_workflow_bytes(file))
    if workflow is None:
        return
    if event == PUSH and git.ref:
        payload = {"ref": git.ref, **payload}
    if not payload and event in [trigger.event for trigger in workflow.triggers]:
        return  # without a payload, there is nothing to filter on
    decision = decide(workflow.triggers, event, payload, None)
    if not decision.starts:
        raise NotTriggered(decision.reason)
