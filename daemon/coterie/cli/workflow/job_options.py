"""The options that `run` and `submit` share for selecting jobs and setting their environment."""

import os
from collections.abc import Iterable
from pathlib import Path

import click

from coterie.cli.options import Command
from coterie_protocols.errors import UserError

JOB_OPTIONS = frozenset({"jobs", "matrix", "env", "env_file", "skip_other_platforms"})


def job_options(command: Command) -> Command:
    """Add the options in JOB_OPTIONS."""
    options = (
        click.option(
            "-j",
            "--job",
            "jobs",
            multiple=True,
            metavar="JOB",
            help="Run only this job and its dependencies (repeatable).",
        ),
        click.option(
            "--matrix", multiple=True, metavar="K:V", help="Run only jobs with this matrix value (repeatable)."
        ),
        click.option(
            "--skip-other-platforms/--no-skip-other-platforms",
            default=None,
            help="Skip Windows and macOS jobs, and run their dependents unless they can publish  "
            "[default: from the settings]",
        ),
        click.option(
            "--env", multiple=True, metavar="K[=V]", help="Set an environment variable for every step (repeatable)."
        ),
        click.option(
            "--env-file",
            type=click.Path(path_type=Path),
            multiple=True,
            metavar="FILE",
            help="Read environment variables from this file.",
        ),
    )
    for option in reversed(options):
        command = option(command)
    return command


def parse_matrix_values(assignments: Iterable[str]) -> dict[str, tuple[str, ...]]:
    """Parse `--matrix KEY:VALUE` options into the allowed values per key. Raise UserError on invalid syntax."""
    matrix: dict[str, tuple[str, ...]] = {}
    for text in assignments:
        key, colon, value = text.partition(":")
        if not colon:
            raise UserError(f"--matrix {text!r} is not of the form KEY:VALUE", "for example: --matrix python:3.12")
        matrix[key] = (*matrix.get(key, ()), value)
    return matrix


def read_environment(assignments: Iterable[str], files: Iterable[Path]) -> dict[str, str]:
    """Return the variables of `--env` and `--env-file`. Raise UserError if one has no value."""
    env: dict[str, str] = {}
    for path in files:
        from coterie.cli.workflow.secret_options import read_dotenv

        env.update(read_dotenv(path))
    for text in assignments:
        name, equals, value = text.partition("=")
        if not equals and name not in os.environ:
            raise UserError(f"--env {name} has no value and is not set in the environment", f"use --env {name}=value")
        env[name] = value if equals else os.environ[name]
    return env
