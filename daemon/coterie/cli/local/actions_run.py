"""Runs GitHub Actions files in this process, or goes on with one, and shows it."""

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
"""Read where they lie in the source tree and no other file is named, as act does."""
NUMBER: Final = "run_number"
FOR_RESUMED: Final = frozenset(
    {"secret", "secret_file", "labels", "jobs_max", "quiet", "verbose", "artifacts", "dry_run"}
)


def run_actions_files(path: Path, as_json: bool, given: Mapping[str, Any]) -> int:
    """Runs a file, or those of a folder that the event starts, and returns the exit code. Raises UserError."""
    if not path.is_dir():
        return _start(path, as_json, given)
    from coterie.cli.workflow.directory import PUSH, files_in, for_each, jobs_by_file

    files = files_in(path)
    jobs = jobs_by_file(files, given["jobs"]) if given["jobs"] else dict.fromkeys(files, ())
    given = {**given, "event": given["event"] or PUSH, "only_triggered": True}
    return for_each(jobs, lambda file: _start(file, as_json, {**given, "jobs": jobs[file]}), as_json)


def resume_actions_run(name: str, file: Path | None, as_json: bool, said: set[str], given: Mapping[str, Any]) -> int:
    """Runs what failed or never ran again, and returns the exit code. Raises NotFound, UserError."""
    run = load_run(find_local(name).folder)
    if file is not None and str(file.resolve()) != run.request.file:
        raise UserError(f"the run is one of {run.request.file}", "leave FILE out")
    refuse_options(said - FOR_RESUMED, "a new run: a resumed one has what it began with")
    if run.status == "success":
        say("it has succeeded already")
        _unpack_artifacts(run, given["artifacts"])
        if as_json:
            print_json(run.document())
        return 0
    values = _values_again(run.request, given)
    missing = sorted(set(run.request.secrets) - values.secrets.keys())
    if missing:
        asked = " ".join(f"--secret {secret}" for secret in missing)
        raise UserError(f"the run had secrets, which are not kept: {', '.join(missing)}", f"give them again: {asked}")
    run.request = replace(run.request, labels=(*run.request.labels, *given["labels"]))
    run.attempt += 1
    run.status = None
    return run_request(run.request, values, as_json, given, run)


def _values_again(request: RunRequest, given: Mapping[str, Any]) -> GivenValues:
    """The secrets of a run that goes on, from where it had them."""
    tree = Path(request.tree)
    if not request.as_act:
        return _values(given, tree)
    from coterie.cli.act.workflows import values_given

    file = str((*given["secret_file"], SECRETS_FILE)[0])
    return values_given({"secret": given["secret"], "secret_file": file, "var": (), "var_file": VARIABLES_FILE}, tree)


def _start(file: Path, as_json: bool, given: Mapping[str, Any]) -> int:
    tree = given["source"] or source_root(file)
    values = _values(given, tree)
    return run_request(_request(file, tree, given, values), values, as_json, given)


def _request(file: Path, tree: Path, given: Mapping[str, Any], values: GivenValues) -> RunRequest:
    actions = pairs(given["actions"], "--action ")
    return RunRequest(
        file=str(file.resolve()),
        tree=str(tree.resolve()),
        event=given["event"],
        payload={} if given["payload"] is None else read_payload(given["payload"]),
        inputs=pairs(given["inputs"], "--input "),
        jobs=given["jobs"],
        matrix=matrix_values(given["matrix"]),
        env=_environment(given),
        variables=values.variables,
        secrets=tuple(values.secrets),
        labels=given["labels"],
        actions={name: str(Path(folder).resolve()) for name, folder in actions.items()},
        action_mirrors=given["action_mirrors"] and str(given["action_mirrors"].resolve()),
        actor=given["actor"],
        checked_out=given["checked_out"],
        isolation=given["isolation"],
    )


def matrix_values(texts: Iterable[str]) -> dict[str, tuple[str, ...]]:
    """The values that `--matrix KEY:VALUE` allows, by key. Raises UserError."""
    matrix: dict[str, tuple[str, ...]] = {}
    for text in texts:
        key, colon, value = text.partition(":")
        if not colon:
            raise UserError(f"--matrix {text!r} is not of the form KEY:VALUE", "for example: --matrix python:3.12")
        matrix[key] = (*matrix.get(key, ()), value)
    return matrix


def _values(given: Mapping[str, Any], tree: Path) -> GivenValues:
    secret_files, variable_files = given["secret_file"], given["var_file"]
    if not secret_files and (tree / SECRETS_FILE).is_file():
        secret_files = (tree / SECRETS_FILE,)
    if not variable_files and (tree / VARIABLES_FILE).is_file():
        variable_files = (tree / VARIABLES_FILE,)
    return given_values(given["secret"], secret_files, given["var"], variable_files)


def _environment(given: Mapping[str, Any]) -> dict[str, str]:
    env: dict[str, str] = {}
    for path in given["env_file"]:
        from coterie.cli.workflow.secret_options import read_dotenv

        env.update(read_dotenv(path))
    for text in given["env"]:
        name, equals, value = text.partition("=")
        if not equals and name not in os.environ:
            raise UserError(f"--env {name} has no value, and this shell has none either", f"write --env {name}=value")
        env[name] = value if equals else os.environ[name]
    return env


def run_request(
    request: RunRequest,
    values: GivenValues,
    as_json: bool,
    given: Mapping[str, Any],
    run: KeptRun | None = None,
    show: Show | None = None,
) -> int:
    """Runs one file as requested, or goes on with `run`, and returns the exit code. `show` None: lines for people.

    `given` has the options `dry_run`, `quiet`, `verbose`, `jobs_max` and `artifacts` of the command. Raises UserError.
    """
    if run is None and not request.as_act:
        request = replace(request, git={NUMBER: str(next_number(request.file)), **request.git})
    git = {**git_facts(Path(request.tree)), **request.git}
    prepared = prepare(request, git, values.secrets, runs_dir().parent, say)
    if prepared.untriggered:
        if given.get("only_triggered"):
            raise NotTriggered(prepared.untriggered)
        say(f"GitHub would not start it: {prepared.untriggered}")
    for problem in prepared.workflow.submission.plan.warnings:
        say(f"{paint('warning:', 'yellow', sys.stderr)} {problem_line(request.file, problem).replace('warning: ', '')}")
    _warn_of_secrets(prepared.workflow.submission, values)
    if given["dry_run"]:
        from coterie.cli.render.run_reporter import show_dry_run

        show_dry_run(prepared, run, request, as_json)
        return 0
    if run is None:
        run = KeptRun(new_folder(), str(unix_ms()), request)
    began = time.monotonic()
    show = show or _show(prepared, as_json, given)
    try:
        with lock_run(run.folder, run.id), making_room():
            submission = prepared.workflow.submission
            told = {"workflow": submission.plan.name, "event": submission.event}
            mark(run.folder, run.id, ended=False, told=told)
            run.begin()
            if run.attempt == 1 and NUMBER in request.git:
                keep_number(request.file, int(request.git[NUMBER]))
            status, interrupted = perform(prepared, run, show, given["jobs_max"], say)
    except KeyboardInterrupt:
        say(f"killed; what has succeeded is kept: coterie workflow run --resume {run.id}")
        return EXIT_INTERRUPTED
    finally:
        mark(run.folder, run.id, ended=True)
    _unpack_artifacts(run, given["artifacts"])
    if as_json:
        print_json(run.document())
    elif isinstance(show, LineShow):
        if show.summaries:
            print()
            print_markdown(summaries_text(show.summaries, named=len(run.jobs) > 1))
        if len(run.jobs) > 1:
            print_failures(show.failed)
        print_summary(run.jobs, run.attempt, status, time.monotonic() - began)
        if status != "success":
            say(f"run again what did not succeed: coterie workflow run --resume {run.id}")
    return 0 if status == "success" else EXIT_INTERRUPTED if interrupted else EXIT_FAILED


def _unpack_artifacts(run: KeptRun, folder: Path | None) -> None:
    if folder is not None:
        from coterie.local.local_artifact_store import unpack_artifacts

        for name in unpack_artifacts(run, runs_dir().parent, folder):
            say(f"artifact: {folder / name}")


def _warn_of_secrets(submission: Submission, values: GivenValues) -> None:
    if any("secrets" in text for text in submission.files.values()):  # most workflows need not be read again
        from coterie_protocols.workflow.values_used import ALL, secrets_asked_for

        asked = secrets_asked_for(submission.plan.file, submission.files, {job.job for job in submission.plan.jobs})
        warn_of_unset(asked - values.secrets.keys() - {ALL, TOKEN_NAME}, "add --secret ")


def _show(prepared: Prepared, as_json: bool, given: Mapping[str, Any]) -> LineShow | SilentShow:
    if as_json:
        return SilentShow()
    width = max((len(job.id) for job in prepared.workflow.submission.plan.jobs), default=0)
    return LineShow(width, given["quiet"], given["verbose"])
