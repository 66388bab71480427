"""The `docker buildx` of a job that has its own engine. There is one builder, which needs no management."""

import argparse
import sys
from collections.abc import Sequence
from typing import Final

from coterie.actions.runner.containers.platforms import BUILDER_NAME, list_platforms
from coterie.actions.runner.job_helpers.__main__ import INTERRUPTED
from coterie.actions.runner.job_helpers.buildx import ERROR_PREFIX
from coterie.actions.runner.job_helpers.buildx.build import build
from coterie_protocols.errors import UserError

_MANAGEMENT: Final = ("create", "use", "stop", "rm", "prune", "install", "uninstall")


def _run(command: str, arguments: Sequence[str]) -> None:
    if command in ("build", "b"):
        build(arguments, lambda message: print(f"WARNING: {message}", file=sys.stderr, flush=True))
    elif command == "version":
        print("Coterie's replacement for Buildx, which builds with Podman")
    elif command in ("inspect", "ls"):
        print(
            f"Name: {BUILDER_NAME}\nDriver: {BUILDER_NAME}\nStatus: running\nPlatforms: {', '.join(list_platforms())}"
        )
    elif command in _MANAGEMENT:
        print(f"`docker buildx {command}` has no effect: the job's engine has one builder, Podman's.", file=sys.stderr)
        if command == "create":
            print(BUILDER_NAME)
    else:
        raise UserError(
            f"`docker buildx {command}` needs BuildKit, which the job's own engine does not have. Use "
            "`docker buildx build`, or run the job on a machine that has Docker and `isolation: host`"
        )


def main() -> None:
    parser = argparse.ArgumentParser(prog="docker buildx")
    parser.add_argument("--builder")
    parser.add_argument("command", help="build, inspect or version")
    parser.add_argument("arguments", nargs=argparse.REMAINDER)
    given = parser.parse_args()
    try:
        _run(given.command, given.arguments)
    except (UserError, OSError) as error:
        sys.exit(f"{ERROR_PREFIX}{error}")
    except KeyboardInterrupt:
        sys.exit(INTERRUPTED)


if __name__ == "__main__":
    main()
