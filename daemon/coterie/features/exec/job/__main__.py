"""Usage: python -m coterie.features.exec.job (seed | single | batch NUMBER | gather)

Each role imports only what it needs, because a single command waits for this program to start.
"""

import json
import os
import sys
from pathlib import Path

from coterie.engine.distributed.runner_commands import format_workflow_command, print_line, write_outputs
from coterie.features.exec.invocation import INVOCATION_VARIABLE, SEED_ARTIFACT, Invocation
from coterie.features.exec.job.launcher import Launcher
from coterie.system.exception_groups import flatten_exceptions
from coterie_protocols.errors import UserError


def _run_role(arguments: list[str]) -> int:
    temporary = Path(os.environ["RUNNER_TEMP"])
    output = Path(os.environ["GITHUB_OUTPUT"])
    match arguments:
        case ["seed"]:
            from coterie.features.exec.job.files import extract_inputs

            extract_inputs(SEED_ARTIFACT)
            return 0
        case ["gather"]:
            from coterie.features.exec.job.batch import gather

            return gather(temporary, output)
    with Launcher(Invocation(**json.loads(os.environ.pop(INVOCATION_VARIABLE)))) as launcher:
        if arguments[0] == "single":
            from coterie.features.exec.job.single import run_single

            return run_single(launcher, temporary, output)
        from coterie.features.exec.job.batch import run_batch

        return run_batch(launcher, int(arguments[1]) - 1, temporary, output)


def main() -> int:
    try:
        return _run_role(sys.argv[1:])
    except* (UserError, OSError, UnicodeEncodeError) as errors:
        from coterie.formats.failure_summary import CAUSE_TITLE

        error = next(iter(flatten_exceptions(errors)))
        text = error.describe() if isinstance(error, UserError) else str(error)
        if isinstance(error, UnicodeEncodeError):
            text = f"the name {error.object!a} is not UTF-8; rename it"
        print_line(format_workflow_command(f"error title={CAUSE_TITLE}", text))
        write_outputs(Path(os.environ["GITHUB_OUTPUT"]), {"problem": text})
    return 1


if __name__ == "__main__":
    sys.exit(main())
