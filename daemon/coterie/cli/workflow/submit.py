"""`coterie workflow submit`."""

import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

from coterie.cli.options import AdvisedCommand, Command, WorkflowPath, client_of, daemon_options, workflow_or_folder
from coterie.cli.render.formatting import short_run
from coterie.cli.render.output import give, paint, print_json, say
from coterie.cli.workflow.secret_options import value_options
from coterie.cli.workflow.submission import PRIORITIES, submit_file
from coterie.cli.workflow.targets import id_of, is_execution, names_execution
from coterie.cli.workflow.typed_values import typed_inputs
from coterie.client.calls.client import Client, Document
from coterie.formats.documents import RunDocument, RunOrExecutionDocument
from coterie_protocols.errors import UserError

FOR_ACTIONS = frozenset({"event", "payload", "retries", "care", "secret", "secret_file", "var", "var_file"})
FOR_ENGINE = frozenset({"key", "retry"})


class PriorityType(click.ParamType[float, str]):
    """A number from 1 (critical) up, or a word."""

    name = "priority"

    def convert(self, value: float | str, param: click.Parameter | None, ctx: click.Context | None) -> float:
        """Reads the text; fails with a usage error."""
        if value in PRIORITIES:
            return PRIORITIES[str(value)]
        try:
            number = float(value)
        except ValueError:
            number = -1.0
        if not 0.0 <= number <= 1000.0:
            self.fail(f"{value!r} is neither a number from 0 to 1000 nor one of {', '.join(PRIORITIES)}", param, ctx)
        return number


def task_options(command: Command) -> Command:
    """`--priority`, `--placement` and `--retries`: how the tasks of a run are served."""
    options = (
        click.option("--priority", default="normal", show_default=True, type=PriorityType(), help="Lower is sooner."),
        click.option(
            "--placement",
            type=click.Choice(["job", "run"]),
            default="job",
            show_default=True,
            help="Whether a peer takes one job at a time, or the whole run.",
        ),
        click.option(
            "--retries",
            type=click.IntRange(0, 100),
            default=0,
            show_default=True,
            help="How often to retry a failed task.",
        ),
    )
    for option in reversed(options):
        command = option(command)
    return command


@click.command(
    "submit",
    cls=AdvisedCommand,
    advice=("FILE is all that it takes", "an event is --event EVENT, an input --input NAME=VALUE"),
    epilog="Example:  coterie workflow submit ci.yml --input target=prod --watch",
)
@daemon_options
@click.argument("file", required=False, type=WorkflowPath())
@click.option("--input", "inputs", multiple=True, metavar="K=V", help="An input of the workflow; may repeat.")
@click.option("--event", help="The event that the run is for  [default: push, else workflow_dispatch, else the first]")
@click.option("--payload", type=click.Path(path_type=Path), metavar="FILE", help="The event's payload as JSON.")
@task_options
@click.option(
    "--care",
    type=click.Choice(["normal", "careful", "at-most-once"]),
    default="normal",
    show_default=True,
    help="How far to avoid running a task twice; at-most-once tasks are never taken over.",
)
@value_options
@click.option("--key", help="Submit once: the same key again gives the same execution.")
@click.option("--retry", is_flag=True, help="With --key: if it has failed, go on with the workflow as it is now.")
@click.option("--no-source", is_flag=True, help="Send no source tree, even where a step checks it out.")
@click.option("--watch", "watching", is_flag=True, help="Follow the run to its end; the exit code is its result.")
@click.pass_context
def submit(context: click.Context, /, socket: Path | None, as_json: bool, watching: bool, **given: Any) -> None:
    """Submit a run of the workflow FILE.

    The source tree around it goes along if a step needs it. Prints the run's id.
    Problems of the file are told at once, with exit code 65.

    FILE may be a folder, and left out it is .github/workflows: then all that --event starts are submitted, by default
    those of a push.

    A `coterie: 1` file is executed by the daemon of this machine, or with --placement by the coterie: each step by some
    peer (job), or all of it by one (run). --key is for these files, and --event, --payload, --retries, --care, secrets
    and variables are for GitHub Actions files.

    Secrets and variables that are given here come before those of `coterie secret` and `coterie variable`.
    """
    client = client_of(socket)
    said = _said(context)
    path, names = workflow_or_folder(given["file"]), list[str]()

    def submit_one(file: Path) -> int:
        names.append(_submit(client, {**given, "file": file}, said, as_json, watching))
        return 0

    if path.is_dir():
        from coterie.cli.workflow.directory import PUSH, for_each_started

        client.health()  # a daemon that is not there is told once
        given["event"] = given["event"] or PUSH
        code = for_each_started(path, given["event"], given["payload"], submit_one, as_json)
    else:
        code = submit_one(path)
    context.exit(max([code, *(watch(client, name, as_json) for name in names if watching)]))


def _submit(client: Client, given: Mapping[str, Any], said: set[str], as_json: bool, watching: bool) -> str:
    """Submits a file, and returns the name of its run; unless somebody watches it that is also printed."""
    from coterie.cli.options import is_engine_workflow

    if is_engine_workflow(given["file"]):
        document = _execute(client, given, said)
    else:
        _refuse(said & FOR_ENGINE, "`coterie: 1` files")
        document = submit_file(client, **{key: value for key, value in given.items() if key not in FOR_ENGINE})
        if not as_json:
            from coterie.cli.workflow.tags import warn_of_github_tags

            warn_of_github_tags(given["file"])
    name = id_of(document)
    if not as_json:
        if not is_execution(document):
            _warn_of_refusals(client, document)
        _warn_of_isolation(client, name)
    if watching:
        return name
    if as_json:
        print_json(document)
    else:
        give(name)
        say(f"follow it with: coterie workflow watch {short_run(name)}")
    return name


def _warn_of_refusals(client: Client, run: RunDocument) -> None:
    """Says which jobs no member may run, so that nobody waits for them, and which machines leave the run to others."""
    if run.get("limits") or any(job.get("refused_by") for job in run["jobs"]):
        from coterie.cli.render.formatting import peer_names
        from coterie.cli.workflow.status import refused_jobs

        names = peer_names(client.members())
        lines = list(refused_jobs(run, names))
        if not lines:
            lines = [f"{names[peer]} leaves your jobs to others: {why}" for peer, why in run["limits"].items()]
        for line in lines:
            say(line if line.startswith(" ") else f"{paint('warning:', 'yellow', sys.stderr)} {line}")


def _warn_of_isolation(client: Client, name: str) -> None:
    """Says what is wrong with the isolation of jobs on this machine, where the run consists of jobs."""
    isolation = None if names_execution(name) else client.health().get("isolation")
    if isolation and isolation["problem"]:
        say(f"{paint('warning:', 'yellow', sys.stderr)} {isolation['problem']}")
        say(f"{paint('fix:', 'cyan', sys.stderr)} {isolation['remedy']}")


def _said(context: click.Context) -> set[str]:
    return {name for name in context.params if context.get_parameter_source(name) is ParameterSource.COMMANDLINE}


def given_to_schedule(context: click.Context) -> set[str]:
    """The options that somebody gave a `coterie: 1` file to register. Raises UserError for those it cannot have."""
    said = _said(context)
    _refuse(said & {*FOR_ACTIONS, "placement"}, "GitHub Actions files")
    return said


def _refuse(options: set[str], whose: str) -> None:
    if options:
        raise UserError(f"--{min(options).replace('_', '-')} is for {whose}", "leave it out")


def _execute(client: Client, given: Mapping[str, Any], said: set[str]) -> RunOrExecutionDocument:
    """Submits a `coterie: 1` file, with its source tree if a step needs it. Raises InvalidWorkflow, UserError."""
    from coterie.client.request import prepare_file, upload_tree
    from coterie.client.spread import submit_spread

    _refuse(said & FOR_ACTIONS, "GitHub Actions files")
    prepared = prepare_file(given["file"])
    key, with_source = given["key"], not given["no_source"]
    priority = given["priority"] if "priority" in said else None
    if "placement" in said:
        if key is not None:
            raise UserError("--key is for executions on this machine", "leave out --key or --placement")
        inputs = typed_inputs(prepared.spec, given["inputs"])
        run = submit_spread(client, prepared, inputs, given["placement"], priority, with_source, say)
        for note in run.notes:
            say(f"note: {note}")
        return run.document
    request: Document = {"document": prepared.document, "inputs": typed_inputs(prepared.spec, given["inputs"])}
    request |= {} if key is None else {"key": key}
    request |= {"retry": True} if given["retry"] else {}
    request |= {} if priority is None else {"priority": priority}
    if prepared.root is not None and with_source:
        request["source"] = upload_tree(client, prepared.root, say)
    document = client.execute(request)
    if key is not None and document["status"] in ("failed", "cancelled"):
        state = {"cancelled": "was cancelled"}.get(document["status"], f"has {document['status']}")
        say(f"the execution of this key {state}, and nothing has run now")
        say("to go on with the workflow as it is now: add --retry")
    return document


def watch(client: Client, name: str, as_json: bool) -> int:
    """Follows a run or an execution to its end, and returns the exit code."""
    if names_execution(name):
        from coterie.cli.workflow.watch import watch_execution

        return watch_execution(client, name, as_json, final_only=True)
    from coterie.cli.workflow.watch import watch_run

    return watch_run(client, name, as_json, final_only=True)
