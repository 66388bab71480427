"""Start or resume a `coterie: 1` workflow in this process, and show its progress."""

import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

import click

from coterie.cli.local.embedded import Begin, EmbeddedRun
from coterie.cli.render.execution_table import print_outputs
from coterie.cli.render.formatting import short_run
from coterie.cli.render.output import say
from coterie.cli.workflow.typed_values import ask_person, described, filled, pairs, typed_inputs
from coterie.cli.workflow.watch import EXIT_FAILED, EXIT_INTERRUPTED, show_execution
from coterie.client.request import prepare_file
from coterie.engine.engine import WorkflowEngine
from coterie.engine.journal.port import ExecutionRecord
from coterie.engine.model import plan_hash
from coterie.engine.performing.submissions import ExecutionRequest
from coterie.engine.planning.spec_document import spec_from_json
from coterie.formats.documents import AskDocument, ExecutionDocument
from coterie.local.store.directories import find_local, making_room, new_folder
from coterie_protocols.errors import UserError

Answers = Mapping[str, Mapping[str, str]]
"""Answers to `input` steps, by step and field."""


class NobodyToAsk(UserError):
    """A step is waiting for input, but no answer was supplied and there is no terminal."""

    code = "nobody-to-ask"


def start_run(file: Path, store: Path | None, inputs: Sequence[str], answers: Sequence[str], as_json: bool) -> int:
    """Run a workflow file and return the exit code. Raise InvalidWorkflow, BadInputs or UserError."""
    prepared = prepare_file(file)
    input_values = typed_inputs(prepared.spec, inputs)
    parsed_answers = _answers(answers)

    def begin(engine: WorkflowEngine) -> ExecutionRecord:
        spec = spec_from_json(prepared.document)
        return engine.submissions.accept(ExecutionRequest(spec, input_values, source=str(prepared.tree)))

    engine = WorkflowEngine()  # No store: it only validates the plan before a directory is created.
    engine.submissions.plans.make(prepared.spec)
    engine.close()
    return _run(store or new_folder(), store, begin, parsed_answers, as_json)


def resume_run(name: str, file: Path | None, store: Path | None, answers: Sequence[str], as_json: bool) -> int:
    """Resume a run and return the exit code. Raise NotFound for an unknown run."""
    if store is None:
        run = find_local(name)
        directory, execution = run.folder, run.id
    else:
        directory, execution = store, "@last" if name == "last" else name
    expected = None if file is None else plan_hash(prepare_file(file).document)

    def begin(engine: WorkflowEngine) -> ExecutionRecord:
        record = engine.execution(engine.core.journal.find(execution).id)
        if expected not in (None, record.plan_hash):
            say(f"{file} has changed; resuming with the original plan")
        if record.state == "completed":
            say("the run has already completed")
        return record

    return _run(directory, store, begin, _answers(answers), as_json)


def _run(directory: Path, store: Path | None, begin: Begin, answers: Answers, as_json: bool) -> int:
    if store is not None:
        store.mkdir(parents=True, exist_ok=True)
    source = EmbeddedRun(directory, begin)
    store_option = f" --store {store}" if store else ""

    def on_ask(ask: AskDocument) -> None:
        source.answer(
            ask["step"], _answer(ask, answers, f"coterie workflow run --resume {_name(source)}{store_option}")
        )

    try:
        with making_room():
            execution = show_execution(source, as_json, final_only=True, on_ask=on_ask)
    except (KeyboardInterrupt, click.Abort) as interrupted:
        say("\n" * isinstance(interrupted, click.Abort) + "stopping the running steps ...")
        source.stop()
        say(f"completed steps are saved; to resume: coterie workflow run --resume {_name(source)}{store_option}")
        return EXIT_INTERRUPTED
    except BaseException:  # Never leave steps running unattended, whatever the error.
        source.stop()
        raise
    if not as_json:
        _tell_end(source, execution, store_option)
    return 0 if execution["status"] == "completed" else EXIT_FAILED


def _tell_end(source: EmbeddedRun, execution: ExecutionDocument, store_option: str) -> None:
    if execution["status"] == "completed":
        print_outputs(execution)
        return
    from coterie.cli.workflow.explain import print_explanation

    print()
    print_explanation(source.explanation)
    say(f"to retry from there: coterie workflow run --resume {_name(source)}{store_option}")


def _name(source: EmbeddedRun) -> str:
    return short_run(source.execution) if source.execution else "last"


def _answer(ask: AskDocument, answers: Answers, resume: str) -> Mapping[str, object]:
    step, form = ask["step"], ask["form"]
    if step in answers:
        return filled(form, answers[step])
    if sys.stdin.isatty():
        return ask_person(form, step)
    raise NobodyToAsk(
        f"{step} is waiting for input, but there is no terminal; {described(form)}",
        f"run in a terminal, or: {resume} --answer {step}.NAME=VALUE",
    )


def _answers(assignments: Sequence[str]) -> dict[str, dict[str, str]]:
    answers: dict[str, dict[str, str]] = {}
    for name, value in pairs(assignments, "--answer ").items():
        step, dot, field = name.partition(".")
        if not dot:
            raise UserError(f"--answer {name!r} does not name a field", "for example: --answer approve.ok=yes")
        answers.setdefault(step, {})[field] = value
    return answers
