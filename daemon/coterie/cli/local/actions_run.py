"""Start or resume a run of a GitHub Actions workflow in this process, and show its progress."""

import sys
import time
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from coterie.app.local.execute import execute_local_run
from coterie.app.local.preparation import PreparedRun, prepare_local_run
from coterie.app.local.recorder import RunReporter
from coterie.app.local.request import RunRequest
from coterie.app.local.standalone_settings import load_platform_default
from coterie.app.local.store.directories import (
    create_run_dir,
    find_local_run,
    get_next_run_number,
    get_runs_dir,
    lock_run,
    prune_in_background,
    save_run_number,
    write_run_metadata,
)
from coterie.app.local.store.run_file import SavedRun, load_run
from coterie.cli.options import reject_options
from coterie.cli.render.failed_steps import print_failures
from coterie.cli.render.log_text import join_summaries, print_markdown
from coterie.cli.render.output import colorize, print_json, print_message
from coterie.cli.render.run_reporter import LineReporter, SilentReporter, print_summary
from coterie.cli.runs.recorded_names import load_recorded_names
from coterie.cli.workflow.git_facts import read_git_facts
from coterie.cli.workflow.job_options import parse_matrix_values, read_environment
from coterie.cli.workflow.secret_options import (
    SecretsAndVariables,
    read_payload,
    read_value_options,
    warn_unset_secrets,
)
from coterie.cli.workflow.trial_runs import find_trial_changes, warn_if_workflow_pushes
from coterie.cli.workflow.typed_values import parse_pairs
from coterie.source.git.git_command import find_source_root
from coterie.system.wall_clock import unix_ms
from coterie_protocols.errors import UserError
from coterie_protocols.workflow.diagnostics import format_problem
from coterie_protocols.workflow.model import Submission
from coterie_protocols.workflow.planning.run_options import NotTriggered
from coterie_protocols.workflow.run_metadata import RunMetadata

EXIT_FAILED = 1
EXIT_INTERRUPTED = 130
SECRETS_FILE, VARIABLES_FILE = ".secrets", ".vars"
"""The files in the source tree from which secrets and variables are read by default, as in act."""
RESUME_OPTIONS: Final = frozenset(
    {"secret", "secret_file", "labels", "jobs_max", "quiet", "verbose", "artifacts", "dry_run", "skip_other_platforms"}
) | {"shell_on_failure", "break_before"}


def run_actions_files(path: Path, as_json: bool, options: Mapping[str, Any]) -> int:
    """Run a workflow file, or the workflows in a directory that the event triggers. Return the exit code."""
    if not path.is_dir():
        return _start_run(path, as_json, options)
    from coterie.cli.workflow.directory import PUSH, group_jobs_by_file, list_workflow_files, process_workflows

    files = list_workflow_files(path)
    jobs = group_jobs_by_file(files, options["jobs"]) if options["jobs"] else dict.fromkeys(files, ())
    options = {**options, "event": options["event"] or PUSH, "only_triggered": True}
    return process_workflows(jobs, lambda file: _start_run(file, as_json, {**options, "jobs": jobs[file]}), as_json)


def resume_actions_run(
    name: str, file: Path | None, as_json: bool, explicit_options: set[str], options: Mapping[str, Any]
) -> int:
    """Rerun the jobs that failed or never ran, and return the exit code.

    Raise NotFound for an unknown run, and UserError for options that conflict with it.
    """
    run = load_run(find_local_run(name).directory)
    if file is not None and str(file.resolve()) != run.request.file:
        raise UserError(f"that run is for a different workflow: {run.request.file}", "omit FILE")
    reject_options(explicit_options - RESUME_OPTIONS, "a new run; a resumed run keeps its original options")
    if run.status == "success" and not run.is_debugged:
        print_message("the run has already succeeded")
        _unpack_artifacts(run, options["artifacts"])
        if as_json:
            print_json(run.to_document())
        return 0
    values = _reload_values(run.request, options)
    missing = sorted(set(run.request.secrets) - values.secrets.keys())
    if missing:
        secret_options = " ".join(f"--secret {secret}" for secret in missing)
        raise UserError(
            f"the run needs secrets, which are not saved: {', '.join(missing)}", f"pass them again: {secret_options}"
        )
    value_files = (*run.request.value_files, *_list_value_files(options, "secret_file"))
    run.request = replace(run.request, labels=(*run.request.labels, *options["labels"]), value_files=value_files)
    if options["skip_other_platforms"] is not None:
        run.request = replace(run.request, skips_other_platforms=options["skip_other_platforms"])
    if run.is_debugged:
        print_message("the run was debugged, so none of its jobs are kept")
    run.begin_next_attempt()
    return run_request(run.request, values, as_json, options, run)


def _reload_values(request: RunRequest, options: Mapping[str, Any]) -> SecretsAndVariables:
    """Reload the secrets of a resumed run from the same sources as the original."""
    tree = Path(request.tree)
    if not request.as_act:
        return _read_values(options, tree)
    from coterie.cli.act.workflows import read_secrets_and_variables

    file = str((*options["secret_file"], SECRETS_FILE)[0])
    return read_secrets_and_variables(
        {"secret": options["secret"], "secret_file": file, "var": (), "var_file": VARIABLES_FILE}, tree
    )


def _start_run(file: Path, as_json: bool, options: Mapping[str, Any]) -> int:
    tree = options["source"] or find_source_root(file)
    values = _read_values(options, tree)
    return run_request(_build_request(file, tree, options, values), values, as_json, options)


def _build_request(file: Path, tree: Path, options: Mapping[str, Any], values: SecretsAndVariables) -> RunRequest:
    actions = parse_pairs(options["actions"], "--action ")
    skips = options["skip_other_platforms"]
    return RunRequest(
        file=str(file.resolve()),
        tree=str(tree.resolve()),
        event=options["event"],
        payload={} if options["payload"] is None else read_payload(options["payload"]),
        inputs=parse_pairs(options["inputs"], "--input "),
        jobs=options["jobs"],
        matrix=parse_matrix_values(options["matrix"]),
        env=read_environment(options["env"], options["env_file"]),
        variables=values.variables,
        secrets=tuple(values.secrets),
        labels=options["labels"],
        actions={name: str(Path(directory).resolve()) for name, directory in actions.items()},
        action_mirrors=options["action_mirrors"] and str(options["action_mirrors"].resolve()),
        actor=options["actor"],
        checked_out=options["checked_out"],
        isolation=options["isolation"],
        skips_other_platforms=load_platform_default() if skips is None else skips,
        value_files=_list_value_files(options, "secret_file", "var_file", "env_file"),
    )


def _list_value_files(options: Mapping[str, Any], *names: str) -> tuple[str, ...]:
    return tuple(str(Path(path).absolute()) for name in names for path in options[name])


def _read_values(options: Mapping[str, Any], tree: Path) -> SecretsAndVariables:
    secret_files, variable_files = options["secret_file"], options["var_file"]
    if not secret_files and (tree / SECRETS_FILE).is_file():
        secret_files = (tree / SECRETS_FILE,)
    if not variable_files and (tree / VARIABLES_FILE).is_file():
        variable_files = (tree / VARIABLES_FILE,)
    return read_value_options(options["secret"], secret_files, options["var"], variable_files)


def run_request(
    request: RunRequest,
    values: SecretsAndVariables,
    as_json: bool,
    options: Mapping[str, Any],
    run: SavedRun | None = None,
    reporter: RunReporter | None = None,
) -> int:
    """Run one workflow file, or resume `run`, and return the exit code.

    `reporter` defaults to human-readable lines. `options` holds the command's `dry_run`, `quiet`, `verbose`, `jobs_max`
    and `artifacts` options. Raise UserError if the workflow or request is invalid.
    """
    if run is None and not request.as_act:
        request = replace(request, git=RunMetadata(run_number=str(get_next_run_number(request.file))) | request.git)
    git = read_git_facts(Path(request.tree), load_recorded_names) | request.git
    changes = find_trial_changes(Path(request.tree), map(Path, request.value_files)) if git.sha else []
    if changes:
        request = replace(request, git=request.git.with_uncommitted_changes())
    prepared = prepare_local_run(request, git, values.secrets, get_runs_dir().parent, print_message)
    if prepared.filter_reason:
        if options.get("only_triggered"):
            raise NotTriggered(prepared.filter_reason)
        print_message(f"GitHub would not trigger this workflow: {prepared.filter_reason}")
    for problem in prepared.workflow.submission.plan.warnings:
        print_message(
            f"{colorize('warning:', 'yellow', sys.stderr)} "
            f"{format_problem(request.file, problem).replace('warning: ', '')}"
        )
    _warn_unset_secrets(prepared.workflow.submission, values)
    if options["dry_run"]:
        from coterie.cli.render.run_reporter import show_dry_run

        show_dry_run(prepared, run, request, as_json)
        return 0
    rules = None
    if options.get("shell_on_failure") or options.get("break_before"):
        from coterie.cli.debug.local_debugger import build_pause_rules

        rules = build_pause_rules(options["shell_on_failure"], options["break_before"], prepared.workflow.submission)
    if changes and not request.as_act:
        print_message("trial run: the work tree has uncommitted changes")
    warn_if_workflow_pushes(prepared.workflow.submission.files.values(), changes)
    if run is None:
        run = SavedRun(create_run_dir(), str(unix_ms()), request)
    started_at = time.monotonic()
    reporter = reporter or _make_reporter(prepared, as_json, options)
    try:
        with lock_run(run.directory, run.id), prune_in_background():
            write_run_metadata(run.directory, run.id, ended=False, summary=_summarize(prepared.workflow.submission))
            run.record_attempt()
            if run.attempt == 1 and request.git.run_number:
                save_run_number(request.file, int(request.git.run_number))
            if rules is None:
                status, interrupted = execute_local_run(prepared, run, reporter, options["jobs_max"], print_message)
            else:
                from coterie.cli.debug.local_debugger import debug_local_run

                is_quiet = as_json or options["quiet"]
                status, interrupted = debug_local_run(prepared, run, reporter, options["jobs_max"], rules, is_quiet)
    except KeyboardInterrupt:
        print_message(f"killed; completed jobs are saved; to resume: coterie run --resume {run.id}")
        return EXIT_INTERRUPTED
    finally:
        write_run_metadata(run.directory, run.id, ended=True)
    _unpack_artifacts(run, options["artifacts"])
    if as_json:
        print_json(run.to_document())
    elif isinstance(reporter, LineReporter):
        only_failures = options["quiet"] and not request.as_act
        if reporter.summaries and not only_failures:
            print()
            print_markdown(join_summaries(reporter.summaries, named=len(run.jobs) > 1))
        if (len(run.jobs) > 1 or reporter.is_failure_buried) and not only_failures:
            print_failures(reporter.failed)
        print_summary(run.jobs, run.attempt, status, time.monotonic() - started_at, only_failures)
        if run.is_debugged:
            print_message(f"the run was debugged; to run all jobs again: coterie run --resume {run.id}")
        elif status != "success":
            print_message(f"to rerun the unsuccessful jobs: coterie run --resume {run.id}")
    return EXIT_INTERRUPTED if interrupted else 0 if status == "success" else EXIT_FAILED


def _summarize(submission: Submission) -> dict[str, str]:
    """Return the facts that `coterie list` shows."""
    git = submission.git
    return {
        "workflow": submission.plan.name,
        "event": submission.event,
        "repository": git.repository_name,
        "branch": git.ref_name,
        "commit": git.sha,
        "title": git.title,
        "actor": git.actor,
    }


def _unpack_artifacts(run: SavedRun, directory: Path | None) -> None:
    if directory is not None:
        from coterie.app.local.local_artifact_store import unpack_artifacts

        for name in unpack_artifacts(run, get_runs_dir().parent, directory):
            print_message(f"artifact: {directory / name}")


def _warn_unset_secrets(submission: Submission, values: SecretsAndVariables) -> None:
    if any("secrets" in text.lower() for text in submission.files.values()):  # avoids parsing most workflows again
        from coterie_protocols.workflow.secrets.secret_usage import find_job_secrets, list_unset_secrets

        referenced = find_job_secrets(submission.plan.file, submission.files, {job.job for job in submission.plan.jobs})
        warn_unset_secrets(list_unset_secrets(referenced, values.secrets, submission.git.host_type), "add --secret ")


def _make_reporter(prepared: PreparedRun, as_json: bool, options: Mapping[str, Any]) -> LineReporter | SilentReporter:
    if as_json:
        return SilentReporter()
    width = max((len(job.id) for job in prepared.workflow.submission.plan.jobs), default=0)
    return LineReporter(width, options["quiet"], options["verbose"])
