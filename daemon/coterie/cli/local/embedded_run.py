"""Start or resume a `coterie: 1` workflow in this process, and show its progress."""

import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

import click

from coterie.app.local.store.directories import create_run_dir, find_local_run, prune_in_background
from coterie.cli.local.embedded import EmbeddedRun, StartExecution
from coterie.cli.render.execution_table import print_outputs
from coterie.cli.render.formatting import shorten_run_id
from coterie.cli.render.output import print_message
from coterie.cli.runs.watch import EXIT_FAILED, EXIT_INTERRUPTED, show_execution
from coterie.cli.workflow.typed_values import describe_form, parse_form_answers, parse_inputs, parse_pairs, prompt_form
from coterie.client.request import prepare_file
from coterie.engine.engine import WorkflowEngine
from coterie.engine.executor.submissions import ExecutionRequest
from coterie.engine.journal.port import ExecutionRecord
from coterie.engine.model import compute_plan_hash
from coterie.engine.planning.spec_document import spec_from_json
from coterie.formats.documents import AskDocument, ExecutionDocument
from coterie_protocols.errors import UserError

Answers = Mapping[str, Mapping[str, str]]
"""Answers to `input` steps, by step and field."""


class InputUnavailable(UserError):
    """A step is waiting for input, but no answer was supplied and there is no terminal."""

    code = "nobody-to-ask"


def start_run(file: Path, store: Path | None, inputs: Sequence[str], answers: Sequence[str], as_json: bool) -> int:
    """Run a workflow file and return the exit code. Raise InvalidWorkflow, BadInputs or UserError."""
    prepared = prepare_file(file)
    input_values = parse_inputs(prepared.spec, inputs)
    parsed_answers = _parse_answers(answers)

    def begin(engine: WorkflowEngine) -> ExecutionRecord:
        spec = spec_from_json(prepared.document)
        return engine.submissions.accept(ExecutionRequest(spec, input_values, source=str(prepared.tree)))

    engine = WorkflowEngine()  # This engine has no store. It only validates the plan, before any directory exists.
    engine.submissions.plans.plan_spec(prepared.spec)
    engine.close()
    return _run(store or create_run_dir(), store, begin, parsed_answers, as_json)


def resume_run(name: str, file: Path | None, store: Path | None, answers: Sequence[str], as_json: bool) -> int:
    """Resume a run and return the exit code. Raise NotFound for an unknown run."""
    if store is None:
        run = find_local_run(name)
        directory, execution = run.directory, run.id
    else:
        directory, execution = store, "@last" if name == "last" else name
    expected = None if file is None else compute_plan_hash(prepare_file(file).document)

    def begin(engine: WorkflowEngine) -> ExecutionRecord:
        record = engine.execution(engine.core.journal.find(execution).id)
        if expected not in (None, record.plan_hash):
            print_message(f"{file} has changed; resuming with the original plan")
        if record.state == "completed":
            print_message("the run has already completed")
        return record

    return _run(directory, store, begin, _parse_answers(answers), as_json)


def _run(directory: Path, store: Path | None, begin: StartExecution, answers: Answers, as_json: bool) -> int:
    if store is not None:
        store.mkdir(parents=True, exist_ok=True)
    source = EmbeddedRun(directory, begin)
    store_option = f" --store {store}" if store else ""

    def on_ask(ask: AskDocument) -> None:
        source.answer(
            ask["step"],
            _get_answer(ask, answers, f"coterie run --resume {_format_run_name(source)}{store_option}"),
        )

    try:
        with prune_in_background():
            execution = show_execution(source, as_json, final_only=True, on_ask=on_ask)
    except (KeyboardInterrupt, click.Abort) as interrupted:
        print_message("\n" * isinstance(interrupted, click.Abort) + "stopping the running steps ...")
        source.stop()
        print_message(
            f"completed steps are saved; to resume: coterie run --resume {_format_run_name(source)}{store_option}"
        )
        return EXIT_INTERRUPTED
    except BaseException:  # Never leave steps running unattended, whatever the error.
        source.stop()
        raise
    if not as_json:
        _print_result(source, execution, store_option)
    return 0 if execution["status"] == "completed" else EXIT_FAILED


def _print_result(source: EmbeddedRun, execution: ExecutionDocument, store_option: str) -> None:
    if execution["status"] == "completed":
        print_outputs(execution)
        return
    from coterie.cli.runs.explain import print_explanation

    print()
    print_explanation(source.explanation)
    print_message(f"to retry from there: coterie run --resume {_format_run_name(source)}{store_option}")


def _format_run_name(source: EmbeddedRun) -> str:
    return shorten_run_id(source.execution) if source.execution else "last"


def _get_answer(ask: AskDocument, answers: Answers, resume: str) -> Mapping[str, object]:
    step, form = ask["step"], ask["form"]
    if step in answers:
        return parse_form_answers(form, answers[step])
    if sys.stdin.isatty():
        return prompt_form(form, step)
    raise InputUnavailable(
        f"{step} is waiting for input, but there is no terminal; {describe_form(form)}",
        f"run in a terminal, or: {resume} --answer {step}.NAME=VALUE",
    )


def _parse_answers(assignments: Sequence[str]) -> dict[str, dict[str, str]]:
    answers: dict[str, dict[str, str]] = {}
    for name, value in parse_pairs(assignments, "--answer ").items():
        step, dot, field = name.partition(".")
        if not dot:
            raise UserError(f"--answer {name!r} does not name a field", "for example: --answer approve.ok=yes")
        answers.setdefault(step, {})[field] = value
    return answers
