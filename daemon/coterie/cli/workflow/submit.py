"""`coterie workflow submit`."""

import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

from coterie.cli.options import (
    AdvisedCommand,
    Command,
    WorkflowPath,
    daemon_options,
    get_client,
    resolve_workflow_path,
    single_option,
)
from coterie.cli.render.formatting import shorten_run_id
from coterie.cli.render.output import colorize, print_json, print_message, print_outcome
from coterie.cli.runs.targets import fetch_run_title, get_target_id, is_execution, is_execution_name
from coterie.cli.workflow.job_options import JOB_OPTIONS, job_options
from coterie.cli.workflow.pause_options import pause_for_option
from coterie.cli.workflow.secret_options import value_options
from coterie.cli.workflow.submission import PRIORITIES, submit_file
from coterie.cli.workflow.typed_values import parse_inputs
from coterie.client.calls.client import Client, Document
from coterie.formats.documents import RunDocument, RunOrExecutionDocument
from coterie_protocols.errors import UserError

ACTIONS_OPTIONS = JOB_OPTIONS.union(
    {"event", "payload", "retries", "care", "secret", "secret_file", "var", "var_file"},
    {"pause_on_failure", "pause_for"},
)
ENGINE_OPTIONS = frozenset({"key", "retry"})


class PriorityType(click.ParamType[float, str]):
    """A priority: a number (1 is critical) or a name."""

    name = "priority"

    def convert(self, value: float | str, param: click.Parameter | None, ctx: click.Context | None) -> float:
        if value in PRIORITIES:
            return PRIORITIES[str(value)]
        try:
            number = float(value)
        except ValueError:
            number = -1.0
        if not 0.0 <= number <= 1000.0:
            self.fail(
                f"invalid priority {value!r}; expected a number from 0 to 1000 or one of {', '.join(PRIORITIES)}",
                param,
                ctx,
            )
        return number


def task_options(command: Command) -> Command:
    """Add `--priority`, `--placement` and `--retries`, which control how a run's tasks are scheduled."""
    options = (
        click.option(
            "--priority",
            default="normal",
            show_default=True,
            type=PriorityType(),
            help=f"A number, of which lower runs first, or {', '.join(PRIORITIES)}.",
        ),
        click.option(
            "--placement",
            type=click.Choice(["job", "run"]),
            default="job",
            show_default=True,
            help="Schedule each job separately, or the whole run on one machine.",
        ),
        click.option(
            "--retries",
            type=click.IntRange(0, 100),
            default=0,
            show_default=True,
            help="Number of times to retry a failed task.",
        ),
    )
    for option in reversed(options):
        command = option(command)
    return command


@click.command(
    "submit",
    cls=AdvisedCommand,
    advice=("expected only a FILE", "use --event EVENT for the event, and --input NAME=VALUE for inputs"),
    epilog="Example:  coterie workflow submit ci.yml --input target=prod --watch",
)
@daemon_options
@click.argument("file", required=False, type=WorkflowPath())
@click.option("--input", "inputs", multiple=True, metavar="K=V", help="Set a workflow input (repeatable).")
@single_option("--event", help="Triggering event  [default: push, else workflow_dispatch, else the first]")
@click.option("--payload", type=click.Path(path_type=Path), metavar="FILE", help="JSON file with the event payload.")
@job_options
@task_options
@click.option(
    "--care",
    type=click.Choice(["normal", "careful", "at-most-once"]),
    default="normal",
    show_default=True,
    help="Execution guarantee. careful makes duplicate runs very rare; at-most-once jobs never start twice.",
)
@value_options
@click.option("--pause-on-failure", is_flag=True, help="Pause a job when a step fails, for `coterie shell`.")
@pause_for_option
@click.option("--key", help="Idempotency key: reusing it returns the same execution.")
@click.option("--retry", is_flag=True, help="With --key, resume a failed execution using the current workflow.")
@click.option("--no-source", is_flag=True, help="Do not upload the source tree, even if a step checks it out.")
@click.option("--watch", "watching", is_flag=True, help="Watch the run until it finishes, and exit with its result.")
@click.option("--no-wait", is_flag=True, help="Do not wait until another machine has a copy of the source tree.")
@click.pass_context
def submit(
    context: click.Context, /, socket: Path | None, as_json: bool, watching: bool, no_wait: bool, **options: Any
) -> None:
    """Submit a run of the workflow FILE.

    Prints the run's ID. The source tree is uploaded if a step needs it. Validation errors are reported immediately,
    with exit code 65.

    If FILE is a directory (default: .github/workflows), every workflow in it that --event triggers is submitted
    (default: push).

    A `coterie: 1` file runs on this machine's daemon. With --placement, it runs on the coterie instead: each step on
    any machine (job), or all steps on one (run). --key applies only to these files. --event, --payload, --retries,
    --care, secrets and variables apply only to GitHub Actions workflows.

    Secrets and variables on the command line override those set with `coterie secret` and `coterie variable`.
    """
    client = get_client(socket)
    explicit_options = _get_explicit_options(context)
    path, names = resolve_workflow_path(options["file"]), list[str]()
    jobs_by_file: Mapping[Path, tuple[str, ...]] = {}

    def submit_one(file: Path) -> int:
        if jobs_by_file and file not in jobs_by_file:
            from coterie_protocols.workflow.planning.run_options import NotInWorkflow

            raise NotInWorkflow("it has none of the selected jobs")
        file_options = {**options, "file": file, "jobs": jobs_by_file.get(file, options["jobs"])}
        names.append(_submit(client, file_options, explicit_options, as_json, watching))
        return 0

    if path.is_dir():
        from coterie.cli.workflow.directory import (
            PUSH,
            group_jobs_by_file,
            list_workflow_files,
            process_triggered_workflows,
        )

        client.health()  # reports a missing daemon once, not per file
        options["event"] = options["event"] or PUSH
        if options["jobs"]:
            jobs_by_file = group_jobs_by_file(list_workflow_files(path), options["jobs"])
        code = process_triggered_workflows(path, options["event"], options["payload"], submit_one, as_json)
    else:
        code = submit_one(path)
    if not watching and not no_wait:
        from coterie.cli.workflow.copies import wait_for_copy

        sys.stdout.flush()  # a script can use the ID during the wait
        for run in (name for name in names if not is_execution_name(name)):
            wait_for_copy(client, run)
    context.exit(max([code, *(watch(client, name, as_json) for name in names if watching)]))


def _submit(
    client: Client, options: Mapping[str, Any], explicit_options: set[str], as_json: bool, watching: bool
) -> str:
    """Submit a file and return the ID of its run. Print the ID unless the run will be watched."""
    from coterie.cli.options import is_engine_workflow

    if is_engine_workflow(options["file"]):
        document = _submit_engine_file(client, options, explicit_options)
    else:
        _reject(explicit_options & ENGINE_OPTIONS, "`coterie: 1` files")
        document = submit_file(client, **{key: value for key, value in options.items() if key not in ENGINE_OPTIONS})
        if not as_json:
            from coterie.cli.workflow.tags import warn_github_tags

            warn_github_tags(options["file"])
    name = get_target_id(document)
    if not as_json:
        if not is_execution(document):
            _warn_rejections(client, document)
        _warn_isolation(client, name)
    if watching:
        return name
    if as_json:
        print_json(document)
    else:
        title = name if is_execution(document) else fetch_run_title(client, document)
        print_outcome(name, f"submitted {title}; to watch it: coterie watch {shorten_run_id(name)}")
        print_debug_hint(document)
    return name


def print_debug_hint(document: RunOrExecutionDocument) -> None:
    """Print the command that attaches to a debug run."""
    if not is_execution(document) and document.get("is_debug"):
        print_message(f"to open a shell when a step fails: coterie shell {shorten_run_id(document['run'])}")


def _warn_rejections(client: Client, run: RunDocument) -> None:
    """Warn about jobs that no member can run, and about machines that are declining this submitter's jobs."""
    if run.get("limits") or any(job.get("refused_by") for job in run["jobs"]):
        from coterie.cli.render.formatting import map_peer_names
        from coterie.cli.runs.status import format_rejected_jobs

        names = map_peer_names(client.members())
        lines = list(format_rejected_jobs(run, names))
        if not lines:
            lines = [f"{names[peer]} is not accepting your jobs: {reason}" for peer, reason in run["limits"].items()]
        for line in lines:
            print_message(line if line.startswith(" ") else f"{colorize('warning:', 'yellow', sys.stderr)} {line}")


def _warn_isolation(client: Client, name: str) -> None:
    """Warn about isolation problems on this machine. Executions have no jobs and are not affected."""
    isolation = None if is_execution_name(name) else client.health()["isolation"]
    if isolation and isolation["problem"]:
        print_message(f"{colorize('warning:', 'yellow', sys.stderr)} {isolation['problem']}")
        print_message(f"{colorize('fix:', 'cyan', sys.stderr)} {isolation['remedy']}")


def _get_explicit_options(context: click.Context) -> set[str]:
    return {name for name in context.params if context.get_parameter_source(name) is ParameterSource.COMMANDLINE}


def check_schedule_options(context: click.Context) -> set[str]:
    """Return the explicit options of `register` for a `coterie: 1` file. Raise UserError for unsupported ones."""
    explicit_options = _get_explicit_options(context)
    _reject(explicit_options & ACTIONS_OPTIONS, "GitHub Actions workflows")
    return explicit_options


def _reject(options: set[str], file_kind: str) -> None:
    if options:
        raise UserError(
            f"--{min(options).replace('_', '-').replace('jobs', 'job')} applies only to {file_kind}", "omit the option"
        )


def _submit_engine_file(
    client: Client, options: Mapping[str, Any], explicit_options: set[str]
) -> RunOrExecutionDocument:
    """Submit a `coterie: 1` file, with its source tree if a step needs it. Raise InvalidWorkflow or UserError."""
    from coterie.client.distributed import submit_distributed
    from coterie.client.request import prepare_file, upload_tree

    unsupported = ACTIONS_OPTIONS - {"care"} if "placement" in explicit_options else ACTIONS_OPTIONS
    _reject(explicit_options & unsupported, "GitHub Actions workflows")
    prepared = prepare_file(options["file"])
    key, with_source = options["key"], not options["no_source"]
    priority = options["priority"] if "priority" in explicit_options else None
    if "placement" in explicit_options:
        if key is not None:
            raise UserError("--key applies only to executions on this machine", "omit --key or --placement")
        inputs = parse_inputs(prepared.spec, options["inputs"])
        run = submit_distributed(
            client, prepared, inputs, options["placement"], priority, with_source, print_message, options["care"]
        )
        for note in run.notes:
            print_message(f"note: {note}")
        return run.document
    request: Document = {"document": prepared.document, "inputs": parse_inputs(prepared.spec, options["inputs"])}
    request |= {} if key is None else {"key": key}
    request |= {"retry": True} if options["retry"] else {}
    request |= {} if priority is None else {"priority": priority}
    if prepared.root is not None and with_source:
        request["source"] = upload_tree(client, prepared.root, print_message)
    document = client.execute(request)
    if key is not None and document["status"] in ("failed", "cancelled"):
        state = {"cancelled": "was cancelled"}.get(document["status"], f"has {document['status']}")
        print_message(f"the execution with this key {state}; nothing was started")
        print_message("to resume it with the current workflow, add --retry")
    return document


def watch(client: Client, name: str, as_json: bool) -> int:
    """Watch a run or an execution until it finishes, and return the exit code."""
    if is_execution_name(name):
        from coterie.cli.runs.watch import watch_execution

        return watch_execution(client, name, as_json, final_only=True)
    from coterie.cli.runs.watch import watch_run

    return watch_run(client, name, as_json, final_only=True)
