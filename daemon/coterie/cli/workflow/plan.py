"""`coterie workflow plan` and `coterie workflow schema`: preview a workflow, and print the file format's schema."""

import json
import shutil
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Literal, cast

import click

from coterie.cli.options import WorkflowPath, is_engine_workflow, json_option, resolve_workflow_path, single_option
from coterie.cli.render.formatting import format_count
from coterie.cli.render.output import (
    colorize,
    print_fields,
    print_json,
    print_message,
    print_raw,
    print_table,
    print_text,
    wrap_to_terminal,
)
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from coterie.cli.workflow.file import LocalWorkflow
    from coterie.engine.planning.plan import ExecutionPlan
    from coterie.engine.rendering.diagram import Diagram
    from coterie_protocols.workflow.model import Plan

IDS_SHOWN_MAX = 8
"""How many steps per batch the summary lists. `--json` and `--graph` include all."""

GraphFormat = Literal["text", "dot", "svg"]


@click.command(
    "plan",
    epilog="""\b
Example:   coterie workflow plan .github/workflows/ci.yml --json | jq .stages
           coterie workflow plan etl.yaml --graph svg -o etl.svg""",
)
@json_option
@click.argument("file", required=False, type=WorkflowPath())
@single_option("--event", help="Plan for this event  [default: push, else workflow_dispatch, else the first]")
@click.option("--graph", type=click.Choice(["text", "dot", "svg"]), help="Draw the dependency graph in this format.")
@click.option("-o", "--output", type=click.Path(path_type=Path), metavar="FILE", help="Write the graph to this file.")
@click.pass_context
def plan(
    context: click.Context,
    as_json: bool,
    file: Path | None,
    event: str | None,
    graph: GraphFormat | None,
    output: Path | None,
) -> None:
    """Show what a run of FILE would do.

    For a GitHub Actions workflow, shows the stages, jobs, matrix combinations and labels. For a `coterie: 1` file,
    shows the batches of steps and the critical path. Runs nothing and does not need a daemon.

    FILE can be a directory (default: .github/workflows). Validation errors are reported with their file, line and
    column, and exit code 65.
    """
    if graph and as_json:
        raise UserError("--graph and --json cannot be used together", "pass only one of them")
    if output is not None and graph is None:
        raise UserError("-o requires --graph", "add --graph text, dot or svg")
    path = resolve_workflow_path(file)
    if not path.is_dir():
        context.exit(_show_plan(path, event, as_json, graph, output))
    if output is not None:
        raise UserError(f"-o requires a single file, but {path} is a directory", "pass a FILE")
    from coterie.cli.workflow.directory import list_workflow_files, process_triggered_workflows, process_workflows

    def plan_one(workflow_file: Path) -> int:
        return _show_plan(workflow_file, event, as_json, graph, None)

    context.exit(
        process_triggered_workflows(path, event, None, plan_one, as_json)
        if event
        else process_workflows(list_workflow_files(path), plan_one, as_json)
    )


def _show_plan(file: Path, event: str | None, as_json: bool, graph: GraphFormat | None, output: Path | None) -> int:
    if is_engine_workflow(file):
        _show_engine_plan(file, event, as_json, graph, output)
    else:
        _show_actions_plan(file, event, as_json, graph, output)
    return 0


def _show_actions_plan(
    file: Path, event: str | None, as_json: bool, graph: GraphFormat | None, output: Path | None
) -> None:
    from coterie.cli.workflow.file import read_workflow
    from coterie.cli.workflow.git_facts import read_git_facts
    from coterie_protocols.workflow.planning.plan_report import plan_to_json

    workflow = read_workflow(file, event, {}, False, read_git_facts(file.absolute().parent))
    workflow_plan = workflow.plan
    _warn_about_scripts(workflow)
    if graph:
        from coterie.engine.rendering.diagram import build_actions_diagram

        _write_graph(build_actions_diagram(workflow_plan), graph, output)
    elif as_json:
        print_json(cast("dict[str, object]", plan_to_json(workflow_plan)))
    else:
        _print_actions_plan(workflow_plan)


def _warn_about_scripts(workflow: "LocalWorkflow") -> None:
    from coterie.cli.workflow.file import print_warnings, read_called_workflows
    from coterie.source.git.git_command import find_source_root
    from coterie_protocols.workflow.syntax.parser import parse_workflow_untrusted
    from coterie_protocols.workflow.syntax.script_injection import find_script_injections

    print_warnings(str(workflow.path), find_script_injections(workflow.plan.jobs))
    if not any(job.call for job in workflow.plan.jobs):
        return
    try:
        texts = read_called_workflows(find_source_root(workflow.path), workflow.text)
    except UserError as error:  # the plan itself does not need them
        print_message(f"{colorize('warning:', 'yellow')} the called workflows were not checked: {error.message}")
        return
    for name, text in texts.items():
        if called := parse_workflow_untrusted(text)[0]:
            print_warnings(name.removeprefix("./"), find_script_injections(called.jobs))


def _show_engine_plan(
    file: Path, event: str | None, as_json: bool, graph: GraphFormat | None, output: Path | None
) -> None:
    from coterie.engine.files.reader import read_workflow_file
    from coterie.engine.planning.plan import make_plan
    from coterie.engine.steps.factory import StepExecutorFactory

    if event:
        raise UserError(
            f"{file} is a `coterie: 1` file, which has no events", "--event applies only to GitHub Actions workflows"
        )
    workflow_plan = make_plan(read_workflow_file(file), check_step=StepExecutorFactory.check_step, file=str(file))
    if graph:
        from coterie.engine.rendering.diagram import build_plan_diagram

        _write_graph(build_plan_diagram(workflow_plan.spec, workflow_plan.order), graph, output)
    elif as_json:
        print_json(workflow_plan.to_json())
    else:
        _print_engine_plan(workflow_plan)


def _write_graph(drawing: "Diagram", graph_format: GraphFormat, output: Path | None) -> None:
    rendered = _render_graph(drawing, graph_format, to_file=output is not None)
    if output is None:
        print_raw(rendered, end="")
        return
    try:
        output.write_text(rendered, encoding="utf-8")
    except OSError as error:
        raise UserError(f"cannot write {output}: {error.strerror}", "choose another file with -o") from None
    print_message(f"wrote {output}")


def _render_graph(drawing: "Diagram", graph_format: GraphFormat, to_file: bool) -> str:
    if graph_format == "text":
        from coterie.engine.rendering.text import render_text

        ascii_only = not to_file and "utf" not in _get_stdout_encoding().lower()
        return render_text(drawing, shutil.get_terminal_size((80, 24)).columns, ascii_only)
    if graph_format == "dot":
        from coterie.engine.rendering.diagram import render_dot

        return render_dot(drawing)
    from coterie.engine.rendering.svg import render_svg

    return render_svg(drawing)


def _get_stdout_encoding() -> str:
    return sys.stdout.encoding or ""


def _print_engine_plan(workflow_plan: "ExecutionPlan") -> None:
    steps, batches, widest = workflow_plan.steps, workflow_plan.batches, workflow_plan.widest
    print_text(colorize(workflow_plan.spec.name or workflow_plan.spec.id, "bold"))
    print_text(f"{format_count(steps, 'step')} in {len(batches):,} {'batch' if len(batches) == 1 else 'batches'}")
    print()
    print_table(
        ["batch", "size", "steps"],
        [[str(number + 1), str(len(batch)), _join_abbreviated(batch, ", ")] for number, batch in enumerate(batches)],
    )
    print()
    print_fields(
        {
            "critical path": _join_abbreviated(workflow_plan.critical_path, " -> "),
            "widest batch": f"{widest.batch + 1}, with {format_count(widest.steps, 'step')}",
            "plan hash": workflow_plan.plan_hash,
        }
    )


def _join_abbreviated(ids: tuple[str, ...], separator: str) -> str:
    """Join the IDs, omitting the middle of a long list."""
    if len(ids) <= IDS_SHOWN_MAX:
        return separator.join(ids)
    return separator.join([*ids[: IDS_SHOWN_MAX - 1], f"… {len(ids) - IDS_SHOWN_MAX} more …", ids[-1]])


def _print_actions_plan(workflow_plan: "Plan") -> None:
    jobs, stages = workflow_plan.jobs, 1 + max(job.stage for job in workflow_plan.jobs)
    print_text(
        wrap_to_terminal(
            f"{colorize(workflow_plan.name, 'bold')}  {colorize('on ' + ', '.join(workflow_plan.events), 'dim')}", 2
        )
    )
    print_text(f"{format_count(len(jobs), 'job')} in {format_count(stages, 'stage')}")
    print()
    print_table(
        ["stage", "job", "runs on", "steps", "needs", "if"],
        [
            [
                str(job.stage + 1) if index == 0 or jobs[index - 1].stage != job.stage else "",
                job.id,
                "set at run time" if job.deferred else ", ".join(job.labels),
                job.call.uses if job.call else str(len(job.steps)),
                ", ".join(job.needs_jobs),
                job.if_ or "",
            ]
            for index, job in enumerate(jobs)
        ],
    )


@click.command("schema", epilog="Example:  coterie workflow schema > coterie-workflow.schema.json")
@json_option
def schema(as_json: bool) -> None:
    """Print the JSON Schema of `coterie: 1` files.

    Editors can use it for completion and validation. Does not need a daemon.
    """
    from coterie.engine.files.file_model import build_file_schema

    document = build_file_schema()
    if as_json:
        print_json(document)
    else:
        print(json.dumps(document, indent=2, ensure_ascii=False))
