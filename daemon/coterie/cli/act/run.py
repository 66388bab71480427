"""Asks for the runs that act's options mean, workflow by workflow, and again when the source tree changes."""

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
"""Act's word for running a job without an image, as all jobs run here."""
LOOK_S: Final = 1.0
"""The seconds between two looks at the tree."""


def run_workflows(event: str | None, folder: Path, options: Mapping[str, Any]) -> bool:
    """Runs what is meant, again and again with --watch; tells whether something failed. Raises UserError."""
    _name_idle(options["platform"])
    if options["bind"]:
        say("--bind: jobs begin with a copy of the source tree; what they write stays in the copy")
    values = values_given(options, folder)
    artifacts = options["artifact_server_path"] and Path(options["artifact_server_path"]).resolve()
    failed = False
    for _ in changes(folder, artifacts) if options["watch"] else [None]:
        found, valid = find_workflows(folder / options["workflows"], not options["no_recurse"])
        event = event or usual_event(found, options["detect_event"])
        chosen = meant(found, event, options["job"])
        if not chosen:
            what = f"has a job {options['job']!r}" if options["job"] else f"listens to {event}"
            raise UserError(f"no workflow {what}", "see what there is: coterie act -l")
        codes = list(
            _codes(chosen, _request(event, folder, options, values), values, {**options, "artifacts": artifacts})
        )
        failed = any(codes) or not valid
        if EXIT_INTERRUPTED in codes:
            break
    return failed


def _codes(
    chosen: Sequence[FoundWorkflow], request: RunRequest, values: GivenValues, options: Mapping[str, Any]
) -> Iterator[int]:
    """Runs one workflow after the other, until the user has had enough."""
    given = {
        "dry_run": options["dryrun"],
        "quiet": options["quiet"],
        "verbose": options["verbose"],
        "jobs_max": options["concurrent_jobs"] or None,
        "artifacts": options["artifacts"],
    }
    for number, found in enumerate(chosen):
        if len(chosen) > 1 and not options["json"]:
            say(f"{chr(10) if number else ''}{paint(found.name, 'bold', sys.stderr)} ({found.path.name})")
        show = JsonLines(found.name, options["quiet"], options["verbose"]) if options["json"] else None
        try:
            code = run_request(_for(found, request), values, options["json"] and options["dryrun"], given, show=show)
        except UserError as error:  # the others can run all the same
            print_error(error, options["json"])
            code = error.exit_code
        yield code
        if code == EXIT_INTERRUPTED:
            return


def _request(event: str, folder: Path, options: Mapping[str, Any], values: GivenValues) -> RunRequest:
    """The part of the request that all workflows share."""
    env, inputs = environment_given(options, folder), inputs_given(options, folder)
    return RunRequest(
        file="",
        tree=str(folder),
        event=event,
        payload=payload_given(options, folder),
        inputs=inputs,
        jobs=(options["job"],) if options["job"] else (),
        matrix=matrix_values(options["matrix"]),
        env=env,
        variables=values.variables,
        secrets=tuple(values.secrets),
        labels=tuple(label for label, _, image in map(_partition, options["platform"]) if image),
        actions=dict(_action(text) for text in options["local_repository"]),
        actor=options["actor"],
        git=facts_given(options, folder, env),
        checked_out=options["bind"],
        as_act=True,
    )


def _for(found: FoundWorkflow, request: RunRequest) -> RunRequest:
    """The request for one workflow. One that is meant for its job alone may listen to other events."""
    event = request.event
    if event not in found.events:
        event = DISPATCH if DISPATCH in found.events else found.events[0]
        say(f"{found.path.name} does not listen to {request.event}: it runs for {event}")
    return replace(request, file=str(found.path), event=event)


def _action(text: str) -> tuple[str, str]:
    """`owner/repo@ref` and its folder; the address of a server before it does not count."""
    name, _, folder = text.partition("=")
    repository, at, ref = name.partition("@")
    if not at or not folder:
        raise UserError(f"--local-repository {text!r} is not of the form OWNER/REPO@REF=DIR")
    return f"{'/'.join(repository.split('/')[-2:])}@{ref}", str(Path(folder).resolve())


def _partition(text: str) -> tuple[str, str, str]:
    return text.partition("=")


def _name_idle(platforms: Iterable[str]) -> None:
    """Says once which of the options that were given change nothing here."""
    source = click.get_current_context().get_parameter_source
    idle = [f"--{flag.name}" for flag in FLAGS if flag.idle and source(flag.key) is ParameterSource.COMMANDLINE]
    if any(image not in ("", HOST) for _, _, image in map(_partition, platforms)):
        idle.append("images (-P)")
    if idle:
        say(f"without effect here: {', '.join(idle)}")


def changes(folder: Path, written: Path | None) -> Iterator[None]:
    """Yields at once, then whenever a file of the tree has changed, until Ctrl-C. What a run writes into the folder
    `written` does not count."""
    before: dict[str, tuple[int, int]] | None = None
    while True:
        now = _state(folder, written)
        if now != before:
            before = now
            yield
            say(f"waiting for changes in {folder}; Ctrl-C ends it")
            continue
        try:
            time.sleep(LOOK_S)
        except KeyboardInterrupt:
            return


def _state(folder: Path, written: Path | None) -> dict[str, tuple[int, int]]:
    """Time and size of each file."""
    state: dict[str, tuple[int, int]] = {}
    for name in source_names(folder):
        path = folder / name
        if written is not None and path.is_relative_to(written):
            continue
        try:
            found = path.lstat()
        except OSError:
            continue  # it has just gone
        state[name] = (found.st_mtime_ns, found.st_size)
    return state
