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
    refuse_empty,
    refuse_options,
    workflow_or_folder,
)
from coterie.cli.workflow.secret_options import value_options
from coterie_protocols.errors import UserError

FOR_ENGINE = frozenset({"answers", "store"})
FOR_BOTH = frozenset({"inputs", "resume", "file", "as_json"})

EPILOG = """\b
Example:   coterie workflow run .github/workflows/ci.yml
           coterie workflow run ci.yml --job test --matrix python:3.12 --secret TOKEN
           coterie workflow run --resume last      only what failed, or never ran
           coterie workflow run ci.yml --dry-run   what would run, and why not
           coterie workflow run etl.yaml --input day=2026-11-21
"""


@click.command(
    "run",
    cls=AdvisedCommand,
    advice=("FILE is all that it takes", "a job is --job JOB, an event --event EVENT, and several files are a folder"),
    epilog=EPILOG,
)
@click.argument("file", required=False, type=WorkflowPath())
@click.option("-n", "--dry-run", is_flag=True, help="Say what would run, and why not; run nothing.")
@click.option("-j", "--job", "jobs", multiple=True, metavar="JOB", help="Only this job and what it needs; may repeat.")
@click.option("--matrix", multiple=True, metavar="K:V", help="Only jobs with this value of their matrix; may repeat.")
@click.option(
    "--resume", callback=refuse_empty, metavar="RUN|last", help="Run again what failed or never ran in an earlier run."
)
@click.option("--input", "inputs", multiple=True, metavar="K=V", help="An input of the workflow; may repeat.")
@value_options
@click.option("--env", multiple=True, metavar="K[=V]", help="A variable for every step; may repeat.")
@click.option("--env-file", type=click.Path(path_type=Path), multiple=True, metavar="FILE", help="More of them.")
@click.option("--event", help="The event that it runs for  [default: push, else workflow_dispatch, else the first]")
@click.option("-e", "--payload", type=click.Path(path_type=Path), metavar="FILE", help="The event's payload as JSON.")
@click.option("-a", "--actor", help="Who started it  [default: git's user.name]")
@click.option("-q", "--quiet", is_flag=True, help="Show the output of failed steps alone.")
@click.option("-v", "--verbose", is_flag=True, help="Show also what each step was given, and skipped steps.")
@json_option
@click.option("--artifacts", type=click.Path(path_type=Path), metavar="DIR", help="Where to unpack what it uploads.")
@click.option("--jobs-max", type=click.IntRange(1, 1024), metavar="N", help="Jobs at a time  [default: one a CPU]")
@click.option("--label", "labels", multiple=True, metavar="LABEL", help="A label of runs-on to serve; may repeat.")
@click.option(
    "-C",
    "--source",
    type=click.Path(path_type=Path, file_okay=False, exists=True),
    metavar="DIR",
    help="The tree that actions/checkout gives  [default: the repository around FILE, as it lies]",
)
@click.option("--checked-out", is_flag=True, help="Every job begins with the source tree in place, as with act.")
@click.option(
    "--action",
    "actions",
    multiple=True,
    metavar="OWNER/REPO@REF=DIR",
    help="A folder that stands for an action's repository; may repeat.",
)
@click.option(
    "--action-mirrors",
    type=click.Path(path_type=Path, file_okay=False, exists=True),
    metavar="DIR",
    help="Git mirrors of action repositories, as owner/repo.git  [default: they are fetched, and kept]",
)
@click.option(
    "--isolation",
    type=click.Choice(["auto", "walled", "bwrap", "landlock", "host"]),
    help="How strictly to isolate jobs from this machine  [default: as the settings say, else the best that works]",
)
@click.option(
    "--answer",
    "answers",
    multiple=True,
    metavar="STEP.K=V",
    help="What an input step of a `coterie: 1` file will ask; may repeat.",
)
@click.option(
    "--store",
    type=click.Path(path_type=Path),
    metavar="DIR",
    help="Where a run of a `coterie: 1` file is kept  [default: your state directory]",
)
@click.pass_context
def run(context: click.Context, /, file: Path | None, resume: str | None, as_json: bool, **given: Any) -> None:
    """Run FILE right here, without a daemon, and follow it to its end; the exit code is its result.

    FILE is a GitHub Actions workflow, a folder of them, or a `coterie: 1` file; left out it is .github/workflows. Each
    job has a workspace of its own: the source tree stays as it is.

    What has succeeded is kept: after Ctrl-C, a crash or a failure --resume goes on with the rest.
    """
    said = {name for name in given if context.get_parameter_source(name) is ParameterSource.COMMANDLINE}
    if resume is not None and given["inputs"]:
        raise UserError("--input is for a new run: a resumed one has those it began with", "leave it out")
    if _is_for_engine(file, resume, given["store"]):
        refuse_options(said - FOR_ENGINE - FOR_BOTH, "GitHub Actions files")
        context.exit(_run_engine(file, resume, given["store"], given["inputs"], given["answers"], as_json))
    refuse_options(said & FOR_ENGINE, "`coterie: 1` files")
    from coterie.cli.local.actions_run import resume_actions_run, run_actions_files

    if resume is not None:
        context.exit(resume_actions_run(resume, file, as_json, said, given))
    context.exit(run_actions_files(workflow_or_folder(file), as_json, given))


def _is_for_engine(file: Path | None, resume: str | None, store: Path | None) -> bool:
    if file is not None:
        return not file.is_dir() and is_engine_workflow(file)
    if resume is None or store is not None:
        return resume is not None
    from coterie.local.store.directories import find_local

    return not find_local(resume).is_actions_run()


def _run_engine(
    file: Path | None, resume: str | None, store: Path | None, inputs: Any, answers: Any, as_json: bool
) -> int:
    from coterie.cli.local.embedded_run import resume_run, start_run

    if resume is not None:
        return resume_run(resume, file, store, answers, as_json)
    assert file is not None
    return start_run(file, store, inputs, answers, as_json)
