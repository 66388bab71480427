"""Run the workflows that act's options select, one at a time, and rerun them when the source tree changes."""

import sys
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

import click
from click.core import ParameterSource

from coterie.app.local.request import RunRequest
from coterie.cli.act.options import FLAGS
from coterie.cli.act.workflows import (
    ActWorkflow,
    choose_default_event,
    find_workflows,
    read_act_inputs,
    read_act_payload,
    read_git_overrides,
    read_secrets_and_variables,
    read_step_environment,
    select_workflows,
)
from coterie.cli.local.actions_run import EXIT_INTERRUPTED, run_request
from coterie.cli.render.output import colorize, print_error, print_message
from coterie.cli.render.run_reporter import ActJsonReporter
from coterie.cli.workflow.job_options import parse_matrix_values
from coterie.cli.workflow.secret_options import SecretsAndVariables
from coterie.source.outgoing import Outgoing
from coterie_protocols.errors import UserError
from coterie_protocols.workflow.planning.inputs import DISPATCH

HOST_IMAGE: Final = "-self-hosted"
"""act's pseudo-image for running a job directly on the host."""
POLL_INTERVAL_S: Final = 1.0
"""The interval at which --watch scans the source tree."""


def run_workflows(event: str | None, directory: Path, options: Mapping[str, Any]) -> bool:
    """Run the selected workflows, repeatedly with --watch. Return whether any failed.

    Raise UserError if no workflow matches.
    """
    _warn_ignored_options(options["platform"])
    if options["bind"]:
        print_message("--bind: jobs start with a copy of the source tree; their changes are not written back")
    values = read_secrets_and_variables(options, directory)
    artifacts = options["artifact_server_path"] and Path(options["artifact_server_path"]).resolve()
    failed = False
    for _ in watch_changes(directory, artifacts) if options["watch"] else [None]:
        workflows, valid = find_workflows(directory / options["workflows"], not options["no_recurse"])
        event = event or choose_default_event(workflows, options["detect_event"])
        selected = select_workflows(workflows, event, options["job"])
        unknown = [job for job in options["job"] if not any(entry.find_jobs([job]) for entry in selected)]
        if unknown or not selected:
            criterion = f"has a job {unknown[0]!r}" if unknown else f"is triggered by {event}"
            raise UserError(f"no workflow {criterion}", "list the workflows with `coterie act -l`")
        codes = list(
            _run_each(
                selected, _build_request(event, directory, options, values), values, {**options, "artifacts": artifacts}
            )
        )
        failed = any(codes) or not valid
        if EXIT_INTERRUPTED in codes:
            break
    return failed


def _run_each(
    selected: Sequence[ActWorkflow], request: RunRequest, values: SecretsAndVariables, options: Mapping[str, Any]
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
            print_message(
                f"{chr(10) if number else ''}{colorize(workflow.name, 'bold', sys.stderr)} ({workflow.path.name})"
            )
        reporter = ActJsonReporter(workflow.name, options["quiet"], options["verbose"]) if options["json"] else None
        try:
            code = run_request(
                _adapt_request(workflow, request),
                values,
                options["json"] and options["dryrun"],
                run_options,
                reporter=reporter,
            )
        except UserError as error:  # The remaining workflows can still run.
            print_error(error, options["json"])
            code = error.exit_code
        yield code
        if code == EXIT_INTERRUPTED:
            return


def _build_request(event: str, directory: Path, options: Mapping[str, Any], values: SecretsAndVariables) -> RunRequest:
    """Build the part of the request that all workflows share."""
    env, inputs = read_step_environment(options, directory), read_act_inputs(options, directory)
    return RunRequest(
        file="",
        tree=str(directory),
        event=event,
        payload=read_act_payload(options, directory),
        inputs=inputs,
        jobs=options["job"],
        matrix=parse_matrix_values(options["matrix"]),
        env=env,
        variables=values.variables,
        secrets=tuple(values.secrets),
        labels=tuple(label for label, _, image in map(_partition, options["platform"]) if image),
        actions=dict(_parse_local_repository(text) for text in options["local_repository"]),
        actor=options["actor"],
        git=read_git_overrides(options, directory, env),
        checked_out=options["bind"],
        as_act=True,
        value_files=tuple(
            str(directory / Path(options[name]).expanduser()) for name in ("secret_file", "var_file", "env_file")
        ),
    )


def _adapt_request(workflow: ActWorkflow, request: RunRequest) -> RunRequest:
    """Return the request for one workflow, with another event if the requested event does not trigger it.

    That can happen when --job selected the workflow.
    """
    event = request.event
    if event not in workflow.events:
        event = DISPATCH if DISPATCH in workflow.events else workflow.events[0]
        print_message(f"{workflow.path.name} is not triggered by {request.event}; running it for {event}")
    return replace(request, file=str(workflow.path), event=event, jobs=tuple(workflow.find_jobs(request.jobs)))


def _parse_local_repository(text: str) -> tuple[str, str]:
    """Parse a --local-repository value into `owner/repo@ref` and a directory. A leading server URL is ignored."""
    name, _, directory = text.partition("=")
    repository, at, ref = name.partition("@")
    if not at or not directory:
        raise UserError(f"--local-repository {text!r} is not of the form OWNER/REPO@REF=DIR")
    return f"{'/'.join(repository.split('/')[-2:])}@{ref}", str(Path(directory).resolve())


def _partition(text: str) -> tuple[str, str, str]:
    return text.partition("=")


def _warn_ignored_options(platforms: Iterable[str]) -> None:
    """Print one warning that lists the supplied options that have no effect."""
    source = click.get_current_context().get_parameter_source
    ignored = [f"--{flag.name}" for flag in FLAGS if flag.ignored and source(flag.key) is ParameterSource.COMMANDLINE]
    if any(image not in ("", HOST_IMAGE) for _, _, image in map(_partition, platforms)):
        ignored.append("images (-P)")
    if ignored:
        print_message(f"ignoring options that have no effect: {', '.join(ignored)}")


def watch_changes(directory: Path, artifacts_dir: Path | None) -> Iterator[None]:
    """Yield immediately and then after each change to the source tree, until Ctrl-C.

    Changes under `artifacts_dir` are ignored, because runs write there.
    """
    previous: dict[str, tuple[int, int]] | None = None
    while True:
        current = _scan_tree(directory, artifacts_dir)
        if current != previous:
            previous = current
            yield
            print_message(f"watching {directory} for changes; press Ctrl-C to stop")
            continue
        try:
            time.sleep(POLL_INTERVAL_S)
        except KeyboardInterrupt:
            return


def _scan_tree(directory: Path, artifacts_dir: Path | None) -> dict[str, tuple[int, int]]:
    """Return the modification time and size of each file."""
    state: dict[str, tuple[int, int]] = {}
    for name in Outgoing(directory).sources:
        path = directory / name
        if artifacts_dir is not None and path.is_relative_to(artifacts_dir):
            continue
        try:
            file_stat = path.lstat()
        except OSError:
            continue  # The file was just deleted.
        state[name] = (file_stat.st_mtime_ns, file_stat.st_size)
    return state
