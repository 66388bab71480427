"""Run the workflows that act's options select, one at a time, and rerun them when the source tree changes."""

import sys
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

import click
from click.core import ParameterSource

from coterie.cli.act.options import FLAGS
from coterie.cli.act.workflows import (
    FoundWorkflow,
    environment_given,
    facts_given,
    find_workflows,
    inputs_given,
    meant,
    payload_given,
    usual_event,
    values_given,
)
from coterie.cli.local.actions_run import EXIT_INTERRUPTED, matrix_values, run_request
from coterie.cli.render.output import paint, print_error, say
from coterie.cli.render.run_reporter import JsonLines
from coterie.cli.workflow.secret_options import GivenValues
from coterie.local.request import RunRequest
from coterie.source.tree import source_names
from coterie_protocols.errors import UserError
from coterie_protocols.workflow.inputs import DISPATCH

HOST: Final = "-self-hosted"
"""act's pseudo-image for running a job directly on the host."""
LOOK_S: Final = 1.0
"""The interval at which --watch scans the source tree."""


def run_workflows(event: str | None, directory: Path, options: Mapping[str, Any]) -> bool:
    """Run the selected workflows, repeatedly with --watch. Return whether any failed.

    Raise UserError if no workflow matches.
    """
    _name_idle(options["platform"])
    if options["bind"]:
        say("--bind: jobs start with a copy of the source tree; their changes are not written back")
    values = values_given(options, directory)
    artifacts = options["artifact_server_path"] and Path(options["artifact_server_path"]).resolve()
    failed = False
    for _ in changes(directory, artifacts) if options["watch"] else [None]:
        workflows, valid = find_workflows(directory / options["workflows"], not options["no_recurse"])
        event = event or usual_event(workflows, options["detect_event"])
        selected = meant(workflows, event, options["job"])
        if not selected:
            criterion = f"has a job {options['job']!r}" if options["job"] else f"is triggered by {event}"
            raise UserError(f"no workflow {criterion}", "list the workflows with `coterie act -l`")
        codes = list(
            _codes(selected, _request(event, directory, options, values), values, {**options, "artifacts": artifacts})
        )
        failed = any(codes) or not valid
        if EXIT_INTERRUPTED in codes:
            break
    return failed


def _codes(
    selected: Sequence[FoundWorkflow], request: RunRequest, values: GivenValues, options: Mapping[str, Any]
) -> Iterator[int]:
    """Run the workflows in order and yield their exit codes. Stop if the user interrupts a run."""
    run_options = {
        "dry_run": options["dryrun"],
        "quiet": options["quiet"],
        "verbose": options["verbose"],
        "jobs_max": options["concurrent_jobs"] or None,
        "artifacts": options["artifacts"],
    }
    for number, workflow in enumerate(selected):
        if len(selected) > 1 and not options["json"]:
            say(f"{chr(10) if number else ''}{paint(workflow.name, 'bold', sys.stderr)} ({workflow.path.name})")
        reporter = JsonLines(workflow.name, options["quiet"], options["verbose"]) if options["json"] else None
        try:
            code = run_request(
                _for(workflow, request), values, options["json"] and options["dryrun"], run_options, show=reporter
            )
        except UserError as error:  # The remaining workflows can still run.
            print_error(error, options["json"])
            code = error.exit_code
        yield code
        if code == EXIT_INTERRUPTED:
            return


def _request(event: str, directory: Path, options: Mapping[str, Any], values: GivenValues) -> RunRequest:
    """Build the part of the request that all workflows share."""
    env, inputs = environment_given(options, directory), inputs_given(options, directory)
    return RunRequest(
        file="",
        tree=str(directory),
        event=event,
        payload=payload_given(options, directory),
        inputs=inputs,
        jobs=(options["job"],) if options["job"] else (),
        matrix=matrix_values(options["matrix"]),
        env=env,
        variables=values.variables,
        secrets=tuple(values.secrets),
        labels=tuple(label for label, _, image in map(_partition, options["platform"]) if image),
        actions=dict(_action(text) for text in options["local_repository"]),
        actor=options["actor"],
        git=facts_given(options, directory, env),
        checked_out=options["bind"],
        as_act=True,
    )


def _for(workflow: FoundWorkflow, request: RunRequest) -> RunRequest:
    """Return the request for one workflow. A workflow selected by --job may not be triggered by the event."""
    event = request.event
    if event not in workflow.events:
        event = DISPATCH if DISPATCH in workflow.events else workflow.events[0]
        say(f"{workflow.path.name} is not triggered by {request.event}; running it for {event}")
    return replace(request, file=str(workflow.path), event=event)


def _action(text: str) -> tuple[str, str]:
    """Parse a --local-repository value into `owner/repo@ref` and a directory. A leading server URL is ignored."""
    name, _, directory = text.partition("=")
    repository, at, ref = name.partition("@")
    if not at or not directory:
        raise UserError(f"--local-repository {text!r} is not of the form OWNER/REPO@REF=DIR")
    return f"{'/'.join(repository.split('/')[-2:])}@{ref}", str(Path(directory).resolve())


def _partition(text: str) -> tuple[str, str, str]:
    return text.partition("=")


def _name_idle(platforms: Iterable[str]) -> None:
    """Print one warning that lists the supplied options that have no effect."""
    source = click.get_current_context().get_parameter_source
    ignored = [f"--{flag.name}" for flag in FLAGS if flag.idle and source(flag.key) is ParameterSource.COMMANDLINE]
    if any(image not in ("", HOST) for _, _, image in map(_partition, platforms)):
        ignored.append("images (-P)")
    if ignored:
        say(f"ignoring options that have no effect: {', '.join(ignored)}")


def changes(directory: Path, artifacts_dir: Path | None) -> Iterator[None]:
    """Yield immediately and then after each change to the source tree, until Ctrl-C.

    Changes under `artifacts_dir` are ignored, because runs write there.
    """
    previous: dict[str, tuple[int, int]] | None = None
    while True:
        current = _state(directory, artifacts_dir)
        if current != previous:
            previous = current
            yield
            say(f"watching {directory} for changes; press Ctrl-C to stop")
            continue
        try:
            time.sleep(LOOK_S)
        except KeyboardInterrupt:
            return


def _state(directory: Path, artifacts_dir: Path | None) -> dict[str, tuple[int, int]]:
    """Return the modification time and size of each file."""
    state: dict[str, tuple[int, int]] = {}
    for name in source_names(directory):
        path = directory / name
        if artifacts_dir is not None and path.is_relative_to(artifacts_dir):
            continue
        try:
            file_stat = path.lstat()
        except OSError:
            continue  # The file was just deleted.
        state[name] = (file_stat.st_mtime_ns, file_stat.st_size)
    return state
