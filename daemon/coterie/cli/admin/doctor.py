"""`coterie doctor`."""

from pathlib import Path

import click

from coterie.cli.options import config_option, daemon_options
from coterie.cli.render.output import folded, paint, print_json, show

SIGNS = {"ok": ("✓", "green"), "warn": ("!", "yellow"), "fail": ("✗", "red")}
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
    from coterie.cli.admin.doctor_checks import examine

    checks = examine(socket or context.find_root().params.get("socket"), data_dir, config)
    if as_json:
        print_json({"schema": "coterie.doctor/1", "checks": [check.as_document() for check in checks]})
    else:
        width = max(len(check.name) for check in checks)
        for check in checks:
            symbol, color = SIGNS[check.level]
            show(f"{paint(symbol, color)} {check.name.ljust(width)}  {folded(check.value, width + 4)}")
            if check.fix:
                show(f"  {' ' * width}  {paint('fix:', 'cyan')} {folded(check.fix, width + 9)}")
    context.exit(EXIT_UNHEALTHY if any(check.level == "fail" for check in checks) else 0)
