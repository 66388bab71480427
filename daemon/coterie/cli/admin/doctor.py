"""`coterie doctor`."""

import sys
from pathlib import Path

import click

from coterie.cli.options import config_option, daemon_options
from coterie.cli.render.formatting import format_count
from coterie.cli.render.output import colorize, print_json, print_text, wrap_to_terminal

LEVEL_SYMBOLS = {"ok": ("✓", "green"), "warn": ("!", "yellow"), "fail": ("✗", "red")}
EXIT_UNHEALTHY = 1


@click.command("doctor", epilog="Example:  coterie doctor --json | jq '.checks[] | select(.level != \"ok\")'")
@daemon_options
@click.option("--data-dir", type=click.Path(path_type=Path, readable=False), metavar="DIR", help="Data directory.")
@config_option
@click.pass_context
def doctor(
    context: click.Context, /, socket: Path | None, as_json: bool, data_dir: Path | None, config: Path | None
) -> None:
    """Check this machine's settings, data, disk, daemon and tools.

    Suggests a fix for each problem. Works without a daemon. Exits with 1 if a check fails; warnings do not affect the
    exit code.
    """
    from coterie.cli.admin.doctor_checks import run_checks

    checks = run_checks(socket or context.find_root().params.get("socket"), data_dir, config)
    if as_json:
        print_json({"schema": "coterie.doctor/1", "checks": [check.as_document() for check in checks]})
    else:
        if sys.stdout.isatty():
            problems = sum(check.level != "ok" for check in checks)
            print_text(colorize(f"found {format_count(problems, 'problem')}" if problems else "all is well", "bold"))
        labels = [check.name.replace("members", "machines") for check in checks]  # programs rely on the JSON names
        width = max(map(len, labels))
        for check, label in zip(checks, labels, strict=True):
            symbol, color = LEVEL_SYMBOLS[check.level]
            print_text(f"{colorize(symbol, color)} {label.ljust(width)}  {wrap_to_terminal(check.value, width + 4)}")
            if check.fix:
                print_text(f"  {' ' * width}  {colorize('fix:', 'cyan')} {wrap_to_terminal(check.fix, width + 9)}")
    context.exit(EXIT_UNHEALTHY if any(check.level == "fail" for check in checks) else 0)
