"""Start or resume a run of a GitHub Actions workflow in this process, and show its progress."""

import os
import sys
import time
from collections.abc import Iterable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from coterie.cli.options import refuse_options
from coterie.cli.render.failed_steps import print_failures
from coterie.cli.render.log_text import print_markdown, summaries_text
from coterie.cli.render.output import paint, print_json, say
from coterie.cli.render.run_reporter import LineShow, SilentShow, print_summary
from coterie.cli.workflow.file import git_facts
from coterie.cli.workflow.secret_options import GivenValues, given_values, read_payload, warn_of_unset
from coterie.cli.workflow.typed_values import pairs
from coterie.local.performing import perform
from coterie.local.preparation import NotTriggered, Prepared, prepare
from coterie.local.recorder import Show
from coterie.local.request import RunRequest
from coterie.local.store.directories import (
    find_local,
    keep_number,
    lock_run,
    making_room,
    mark,
    new_folder,
    next_number,
    runs_dir,
)
from coterie.local.store.run_file import KeptRun, load_run
from coterie.source.git.git_command import source_root
from coterie.system.wall_clock import unix_ms
from coterie_protocols.errors import UserError
from coterie_protocols.workflow.diagnostics import problem_line
from coterie_protocols.workflow.model import Submission
from coterie_protocols.workflow.value_names import TOKEN_NAME

EXIT_FAILED = 1
EXIT_INTERRUPTED = 130
SECRETS_FILE, VARIABLES_FILE = ".secrets", ".vars"
"""Default files in the source tree, read unless other files are specified, as in act."""
NUMBER: Final = "run_number"
FOR_RESUMED: Final = frozenset(
    {"secret", "secret_file", "labels", "jobs_max", "quiet", "verbose", "artifacts", "dry_run"}
)


def run_actions_files(path: Path, as_json: bool, options: Mapping[str, Any]) -> int:
    """Run a workflow file, or the workflows in a directory that the event triggers. Return the exit code."""
    if not path.is_dir():
        return _start(path, as_json, options)
    from coterie.cli.workflow.directory import PUSH, files_in, for_each, jobs_by_file

    files = files_in(path)
    jobs = jobs_by_file(files, options["jobs"]) if options["jobs"] else dict.fromkeys(files, ())
    options = {**options, "event": options["event"] or PUSH, "only_triggered": True}
    return for_each(jobs, lambda file: _start(file, as_json, {**options, "jobs": jobs[file]}), as_json)


def resume_actions_run(
    name: str, file: Path | None, as_json: bool, explicit_options: set[str], options: Mapping[str, Any]
) -> int:
    """Rerun the jobs that failed or never ran, and return the exit code.

    Raise NotFound for an unknown run, and UserError for options that conflict with it.
    """
    run = load_run(find_local(name).folder)
    if file is not None and str(file.resolve()) != run.request.file:
        raise UserError(f"that run is for a different workflow: {run.request.file}", "omit FILE")
    refuse_options(explicit_options - FOR_RESUMED, "a new run; a resumed run keeps its original options")
    if run.status == "success":
        say("the run has already succeeded")
        _unpack_artifacts(run, options["artifacts"])
        if as_json:
            print_json(run.document())
        return 0
    values = _values_again(run.request, options)
    missing = sorted(set(run.request.secrets) - values.secrets.keys())
    if missing:
        secret_options = " ".join(f"--secret {secret}" for secret in missing)
        raise UserError(
            f"the run needs secrets, which are not saved: {', '.join(missing)}", f"pass them again: {secret_options}"
        )
    run.request = replace(run.request, labels=(*run.request.labels, *options["labels"]))
    run.attempt += 1
    run.status = None
    return run_request(run.request, values, as_json, options, run)


def _values_again(request: RunRequest, options: Mapping[str, Any]) -> GivenValues:
    """Reload the secrets of a resumed run from the same sources as the original."""
    tree = Path(request.tree)
    if not request.as_act:
        return _values(options, tree)
    from coterie.cli.act.workflows import values_given

    file = str((*options["secret_file"], SECRETS_FILE)[0])
    return values_given({"secret": options["secret"], "secret_file": file, "var": (), "var_file": VARIABLES_FILE}, tree)


def _start(file: Path, as_json: bool, options: Mapping[str, Any]) -> int:
    tree = options["source"] or source_root(file)
    values = _values(options, tree)
    return run_request(_request(file, tree, options, values), values, as_json, options)


def _request(file: Path, tree: Path, options: Mapping[str, Any], values: GivenValues) -> RunRequest:
    actions = pairs(options["actions"], "--action ")
    return RunRequest(
        file=str(file.resolve()),
        tree=str(tree.resolve()),
        event=options["event"],
        payload={} if options["payload"] is None else read_payload(options["payload"]),
        inputs=pairs(options["inputs"], "--input "),
        jobs=options["jobs"],
        matrix=matrix_values(options["matrix"]),
        env=_environment(options),
        variables=values.variables,
        secrets=tuple(values.secrets),
        labels=options["labels"],
        actions={name: str(Path(directory).resolve()) for name, directory in actions.items()},
        action_mirrors=options["action_mirrors"] and str(options["action_mirrors"].resolve()),
        actor=options["actor"],
        checked_out=options["checked_out"],
        isolation=options["isolation"],
    )


def matrix_values(assignments: Iterable[str]) -> dict[str, tuple[str, ...]]:
    """Parse `--matrix KEY:VALUE` options into the allowed values per key. Raise UserError on invalid syntax."""
    matrix: dict[str, tuple[str, ...]] = {}
    for text in assignments:
        key, colon, value = text.partition(":")
        if not colon:
            raise UserError(f"--matrix {text!r} is not of the form KEY:VALUE", "for example: --matrix python:3.12")
        matrix[key] = (*matrix.get(key, ()), value)
    return matrix


def _values(options: Mapping[str, Any], tree: Path) -> GivenValues:
    secret_files, variable_files = options["secret_file"], options["var_file"]
    if not secret_files and (tree / SECRETS_FILE).is_file():
        secret_files = (tree / SECRETS_FILE,)
    if not variable_files and (tree / VARIABLES_FILE).is_file():
        variable_files = (tree / VARIABLES_FILE,)
    return given_values(options["secret"], secret_files, options["var"], variable_files)


def _environment(options: Mapping[str, Any]) -> dict[str, str]:
    env: dict[str, str] = {}
    for path in options["env_file"]:
        from coterie.cli.workflow.secret_options import read_dotenv

        env.update(read_dotenv(path))
    for text in options["env"]:
        name, equals, value = text.partition("=")
        if not equals and name not in os.environ:
            raise UserError(f"--env {name} has no value and is not set in the environment", f"use --env {name}=value")
        env[name] = value if equals else os.environ[name]
    return env


def run_request(
    request: RunRequest,
    values: GivenValues,
    as_json: bool,
    options: Mapping[str, Any],
    run: KeptRun | None = None,
    show: Show | None = None,
) -> int:
    """Run one workflow file, or resume `run`, and return the exit code.

    `reporter` defaults to human-readable lines. `options` holds the command's `dry_run`, `quiet`, `verbose`, `jobs_max`
    and `artifacts` options. Raise UserError if the workflow or request is invalid.
    """
    if run is None and not request.as_act:
        request = replace(request, git={NUMBER: str(next_number(request.file)), **request.git})
    git = {**git_facts(Path(request.tree)), **request.git}
    prepared = prepare(request, git, values.secrets, runs_dir().parent, say)
    if prepared.untriggered:
        if options.get("only_triggered"):
            raise NotTriggered(prepared.untriggered)
        say(f"GitHub would not trigger this workflow: {prepared.untriggered}")
    for problem in prepared.workflow.submission.plan.warnings:
        say(f"{paint('warning:', 'yellow', sys.stderr)} {problem_line(request.file, problem).replace('warning: ', '')}")
    _warn_of_secrets(prepared.workflow.submission, values)
    if options["dry_run"]:
        from coterie.cli.render.run_reporter import show_dry_run

        show_dry_run(prepared, run, request, as_json)
        return 0
    if run is None:
        run = KeptRun(new_folder(), str(unix_ms()), request)
    started_at = time.monotonic()
    show = show or _show(prepared, as_json, options)
    try:
        with lock_run(run.folder, run.id), making_room():
            submission = prepared.workflow.submission
            summary = {"workflow": submission.plan.name, "event": submission.event}
            mark(run.folder, run.id, ended=False, told=summary)
            run.begin()
            if run.attempt == 1 and NUMBER in request.git:
                keep_number(request.file, int(request.git[NUMBER]))
            status, interrupted = perform(prepared, run, show, options["jobs_max"], say)
    except KeyboardInterrupt:
        say(f"killed; completed jobs are saved; to resume: coterie workflow run --resume {run.id}")
        return EXIT_INTERRUPTED
    finally:
        mark(run.folder, run.id, ended=True)
    _unpack_artifacts(run, options["artifacts"])
    if as_json:
        print_json(run.document())
    elif isinstance(show, LineShow):
        if show.summaries:
            print()
            print_markdown(summaries_text(show.summaries, named=len(run.jobs) > 1))
        if len(run.jobs) > 1:
            print_failures(show.failed)
        print_summary(run.jobs, run.attempt, status, time.monotonic() - started_at)
        if status != "success":
            say(f"to rerun the unsuccessful jobs: coterie workflow run --resume {run.id}")
    return 0 if status == "success" else EXIT_INTERRUPTED if interrupted else EXIT_FAILED


def _unpack_artifacts(run: KeptRun, directory: Path | None) -> None:
    if directory is not None:
        from coterie.local.local_artifact_store import unpack_artifacts

        for name in unpack_artifacts(run, runs_dir().parent, directory):
            say(f"artifact: {directory / name}")


def _warn_of_secrets(submission: Submission, values: GivenValues) -> None:
    if any("secrets" in text for text in submission.files.values()):  # avoids parsing most workflows again
        from coterie_protocols.workflow.values_used import ALL, secrets_asked_for

        referenced = secrets_asked_for(
            submission.plan.file, submission.files, {job.job for job in submission.plan.jobs}
        )
        warn_of_unset(referenced - values.secrets.keys() - {ALL, TOKEN_NAME}, "add --secret ")


def _show(prepared: Prepared, as_json: bool, options: Mapping[str, Any]) -> LineShow | SilentShow:
    if as_json:
        return SilentShow()
    width = max((len(job.id) for job in prepared.workflow.submission.plan.jobs), default=0)
    return LineShow(width, options["quiet"], options["verbose"])
