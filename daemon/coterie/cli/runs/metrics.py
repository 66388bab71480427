"""`coterie workflow timeline` and `coterie workflow metrics`: the timing of an execution's steps."""

import shutil
from pathlib import Path

import click

from coterie.cli.options import daemon_options, get_client
from coterie.cli.render.formatting import format_count, format_duration
from coterie.cli.render.output import (
    colorize,
    print_fields,
    print_json,
    print_message,
    print_raw,
    print_table,
    print_text,
)
from coterie.cli.runs.newest import newest_run_argument
from coterie.cli.runs.targets import find_execution
from coterie.client.calls.connection import quote_segment
from coterie.formats.documents import MetricsDocument, StepMetricsDocument
from coterie_protocols.errors import UserError

COLUMNS_MIN, COLUMNS_MAX = 20, 1000
PATH_SHOWN_MAX = 20
STEPS_SHOWN_MAX = 30


@click.command("timeline", epilog="Example:  coterie workflow timeline @last --svg -o run.svg")
@daemon_options
@newest_run_argument
@click.option("--svg", is_flag=True, help="Produce an SVG image.")
@click.option("-o", "--output", type=click.Path(path_type=Path), metavar="FILE", help="Output file  [default: stdout]")
def timeline(socket: Path | None, as_json: bool, run: str, svg: bool, output: Path | None) -> None:
    """Show when each step of an execution waited, ran and finished."""
    client = get_client(socket)
    execution = find_execution(client, run, "timeline")["id"]
    if as_json:
        print_json(client.get(f"/v1/executions/{quote_segment(execution)}/timeline", format="json", start=0))
        return
    columns = min(max(shutil.get_terminal_size().columns, COLUMNS_MIN), COLUMNS_MAX)
    text = client.timeline_text(execution, "svg" if svg else "text", columns)
    if output is None:
        print_raw(text, end="" if text.endswith("\n") else "\n")
        return
    try:
        output.write_text(text)
    except OSError as error:
        raise UserError(f"cannot write {output}: {error.strerror}", "choose another file with -o") from None
    print_message(f"wrote {output}")


@click.command("metrics", epilog="Example:  coterie workflow metrics @last --json | jq .parallel_efficiency")
@daemon_options
@newest_run_argument
def metrics(socket: Path | None, as_json: bool, run: str) -> None:
    """Show the durations, waits, retries and parallelism of an execution."""
    client = get_client(socket)
    document = client.execution_metrics(find_execution(client, run, "metrics")["id"])
    if as_json:
        print_json(document)
        return
    print_metrics(document)


def print_metrics(metrics: MetricsDocument) -> None:
    """Print the totals, the critical path and the slowest steps."""
    efficiency = metrics["parallel_efficiency"]
    print_fields(
        {
            "duration": format_duration(metrics["wall_s"]),
            "work": f"{format_duration(metrics['work_s'])} if run sequentially",
            "parallelism": "" if efficiency is None else f"{efficiency:.2f} (work / duration)",
            "queue wait": (
                f"{format_duration(metrics['queue_wait_max_s'])} maximum, {_format_total_wait(metrics)} total"
            ),
            "retries": _format_retries(metrics),
            "steps": f"{metrics['steps']:,}",
        }
    )
    _print_critical_path(metrics)
    _print_steps(metrics)


def _format_total_wait(metrics: MetricsDocument) -> str:
    return format_duration(metrics["queue_wait_s"])


def _format_retries(metrics: MetricsDocument) -> str:
    lost = f", {format_count(metrics['lost'], 'attempt')} lost when the daemon stopped" if metrics["lost"] else ""
    return f"{metrics['retries']:,}{lost}"


def _print_critical_path(metrics: MetricsDocument) -> None:
    path = metrics["critical_path"]
    if len(path) < 2:
        return
    print()
    print_text(f"critical path: {format_duration(metrics['critical_path_s'])}")
    for step in path[:PATH_SHOWN_MAX]:
        waited = f", waited {format_duration(step['queue_wait_s'])}" if step["queue_wait_s"] >= 0.1 else ""
        print_text(f"  {step['step']}  {colorize(format_duration(step['duration_s']) + waited, 'dim')}")
    if len(path) > PATH_SHOWN_MAX:
        print_text(colorize(f"  ... and {len(path) - PATH_SHOWN_MAX:,} more", "dim"))


def _print_steps(metrics: MetricsDocument) -> None:
    ran = [step for step in metrics["by_step"] if step["duration_max_s"] is not None]
    steps = sorted(ran, key=lambda step: step["duration_max_s"] or 0.0, reverse=True)
    if not steps:
        return
    print()
    rows = [_format_row(step) for step in steps[:STEPS_SHOWN_MAX]]
    print_table(["step", "items", "time p50", "time max", "wait p50", "wait max", "retries"], rows)
    if metrics["steps"] > len(rows):
        print_text(colorize(f"... and {metrics['steps'] - len(rows):,} more; use --json to see all", "dim"))


def _format_row(step: StepMetricsDocument) -> list[str]:
    items = f"{step['items']:,}" if step["items"] > 1 else ""
    times = (step["duration_p50_s"], step["duration_max_s"], step["queue_wait_p50_s"], step["queue_wait_max_s"])
    retries = str(step["retries"]) if step["retries"] else ""
    return [step["step"], items, *("" if seconds is None else format_duration(seconds) for seconds in times), retries]
