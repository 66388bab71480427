"""`coterie workflow run`."""

from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

from coterie.cli.options import (
    AdvisedCommand,
    WorkflowPath,
    is_engine_workflow,
    json_option,
    reject_empty,
    reject_options,
    resolve_workflow_path,
    single_option,
)
from coterie.cli.workflow.job_options import job_options
from coterie.cli.workflow.secret_options import value_options
from coterie.formats.short_names import parse_run_name
from coterie_protocols.errors import UserError

ENGINE_OPTIONS = frozenset({"answers", "store"})
COMMON_OPTIONS = frozenset({"inputs", "resume", "file", "as_json"})

EPILOG = """\b
Example:   coterie workflow run .github/workflows/ci.yml
           coterie workflow run ci.yml --job test --matrix python:3.12 --secret TOKEN
           coterie workflow run --resume last      rerun failed and unstarted jobs
           coterie workflow run ci.yml --dry-run   show which jobs would run
           coterie workflow run etl.yaml --input day=2026-11-21
"""


@click.command(
    "run",
    cls=AdvisedCommand,
    advice=("expected only a FILE", "use --job JOB or --event EVENT, or pass a directory to run several workflows"),
    epilog=EPILOG,
)
@click.argument("file", required=False, type=WorkflowPath())
@click.option("-n", "--dry-run", is_flag=True, help="Show which jobs would run or be skipped, without running them.")
@job_options
@single_option(
    "--resume", callback=reject_empty, metavar="RUN|last", help="Rerun the failed and unstarted jobs of an earlier run."
)
@click.option("--input", "inputs", multiple=True, metavar="K=V", help="Set a workflow input (repeatable).")
@value_options
@single_option("--event", help="Triggering event  [default: push, else workflow_dispatch, else the first]")
@click.option(
    "-e", "--payload", type=click.Path(path_type=Path), metavar="FILE", help="JSON file with the event payload."
)
@click.option("-a", "--actor", help="User who triggered the event  [default: git's user.name]")
@click.option("--shell-on-failure", is_flag=True, help="Open a shell in a job when a step fails, then retry the step.")
@click.option(
    "--break-before",
    multiple=True,
    metavar="STEP",
    help="Open a shell before the step with this ID or name (repeatable).",
)
@click.option("-q", "--quiet", is_flag=True, help="Show only failures and the result.")
@click.option("-v", "--verbose", is_flag=True, help="Also show step inputs and skipped steps.")
@json_option
@click.option(
    "--artifacts", type=click.Path(path_type=Path), metavar="DIR", help="Directory to extract uploaded artifacts into."
)
@click.option(
    "--jobs-max",
    type=click.IntRange(1, 1024),
    metavar="N",
    help="Maximum number of concurrent jobs  [default: one per CPU]",
)
@click.option(
    "--label", "labels", multiple=True, metavar="LABEL", help="Run jobs with this runs-on label (repeatable)."
)
@click.option(
    "-C",
    "--source",
    type=click.Path(path_type=Path, file_okay=False, exists=True),
    metavar="DIR",
    help="Source tree for actions/checkout  [default: FILE's working tree, with uncommitted changes]",
)
@click.option("--checked-out", is_flag=True, help="Start each job with the source tree checked out, as act does.")
@click.option(
    "--action",
    "actions",
    multiple=True,
    metavar="OWNER/REPO@REF=DIR",
    help="Use a local directory for an action's repository (repeatable).",
)
@click.option(
    "--action-mirrors",
    type=click.Path(path_type=Path, file_okay=False, exists=True),
    metavar="DIR",
    help="Directory of action mirrors, named owner/repo.git  [default: download and cache actions]",
)
@click.option(
    "--isolation",
    type=click.Choice(["auto", "walled", "bwrap", "landlock", "host"]),
    help="How to isolate jobs from this machine  [default: from the settings, else the strongest available]",
)
@click.option(
    "--answer",
    "answers",
    multiple=True,
    metavar="STEP.K=V",
    help="Answer an `input` step of a `coterie: 1` file (repeatable).",
)
@click.option(
    "--store",
    type=click.Path(path_type=Path),
    metavar="DIR",
    help="Directory that stores a run of a `coterie: 1` file  [default: your state directory]",
)
@click.pass_context
def run(context: click.Context, /, file: Path | None, resume: str | None, as_json: bool, **options: Any) -> None:
    """Run FILE locally, without a daemon.

    FILE is a GitHub Actions workflow, a directory of workflows (default: .github/workflows), or a `coterie: 1` file.
    Each job gets its own workspace, so the source tree is not modified. The exit code reflects the run's result.

    Successful results are saved: after Ctrl-C, a crash or a failure, use --resume to run the rest.
    """
    explicit_options = {name for name in options if context.get_parameter_source(name) is ParameterSource.COMMANDLINE}
    if resume is not None and options["inputs"]:
        raise UserError(
            "--input cannot be used with --resume: a resumed run keeps its original inputs", "omit the option"
        )
    if resume and (name := parse_run_name(resume)):
        from coterie.cli.runs.run_numbers import find_numbered_local_run

        resume = find_numbered_local_run(name)
    if _is_for_engine(file, resume, options["store"]):
        reject_options(explicit_options - ENGINE_OPTIONS - COMMON_OPTIONS, "GitHub Actions workflows")
        context.exit(_run_engine(file, resume, options["store"], options["inputs"], options["answers"], as_json))
    reject_options(explicit_options & ENGINE_OPTIONS, "`coterie: 1` files")
    from coterie.cli.local.actions_run import resume_actions_run, run_actions_files

    if resume is not None:
        context.exit(resume_actions_run(resume, file, as_json, explicit_options, options))
    context.exit(run_actions_files(resolve_workflow_path(file), as_json, options))


def _is_for_engine(file: Path | None, resume: str | None, store: Path | None) -> bool:
    if file is not None:
        return not file.is_dir() and is_engine_workflow(file)
    if resume is None or store is not None:
        return resume is not None
    from coterie.app.local.store.directories import find_local_run

    return not find_local_run(resume).is_actions_run()


def _run_engine(
    file: Path | None, resume: str | None, store: Path | None, inputs: Any, answers: Any, as_json: bool
) -> int:
    from coterie.cli.local.embedded_run import resume_run, start_run

    if resume is not None:
        return resume_run(resume, file, store, answers, as_json)
    assert file is not None
    return start_run(file, store, inputs, answers, as_json)
