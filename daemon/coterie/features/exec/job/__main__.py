"""Usage: python -m coterie.features.exec.job (seed | seed-tree | seed-outputs | single | store | executor)

Each role imports only what it needs, because a single command waits for this program to start.
"""

import gc
import os
import sys
from pathlib import Path

from coterie.features.exec.invocation import INVOCATION_VARIABLE, SEED_ARTIFACT, Invocation
from coterie.features.exec.job.error_lines import write_log
from coterie.features.exec.job.launcher import Launcher
from coterie.generated.runner_commands import format_workflow_command, write_outputs
from coterie.system.exception_groups import flatten_exceptions
from coterie_protocols.errors import UserError


def _run_role(arguments: list[str]) -> int:
    temporary = Path(os.environ["RUNNER_TEMP"])
    output = Path(os.environ["GITHUB_OUTPUT"])
    match arguments:
        case ["seed"]:  # of version 1, whose seed has only plain files
            from coterie.features.exec.job.files import extract_inputs

            extract_inputs(SEED_ARTIFACT)
            return 0
        case ["batch", _] | ["gather"]:
            raise UserError(
                "this list runs in batches, which can be read but not continued",
                "get its remaining items with `coterie output RUN --failed rest.txt`, and use `--each rest.txt`",
            )
    invocation = Invocation.decode(os.environ.pop(INVOCATION_VARIABLE))
    match arguments:
        case ["seed-tree"]:
            from coterie.features.exec.job.files import seed_state

            seed_state(invocation)
        case ["seed-outputs"]:
            from coterie.features.exec.job.output_seed import seed_outputs

            seed_outputs(invocation, temporary)
        case ["store"]:
            from coterie.features.exec.job.saved_capture import SavedCapture
            from coterie.features.exec.job.single import create_guard, store_output

            if leak := store_output(invocation, temporary, SavedCapture(temporary).list_segments(), create_guard()):
                raise UserError(leak, "its submitter can fetch it with `coterie output RUN --left DIR`")
        case _:
            return _run_single(Launcher(invocation), temporary, output)
    return 0


def _run_single(launcher: Launcher, temporary: Path, output: Path) -> int:
    from coterie.features.exec.job.single import SingleCommand

    command = SingleCommand(launcher, temporary, output)
    with launcher:
        ended = command.run()
    if ended.code and ended.error:
        _state_cause(ended.cause or ended.error)
    return ended.code


def _state_cause(text: str) -> None:
    from coterie.formats.failure_summary import CAUSE_TITLE

    write_log(format_workflow_command(f"error title={CAUSE_TITLE}", text))


def main() -> int:
    if sys.argv[1:] == ["executor"]:  # an action starts it, so it has no step outputs, and reports through its socket
        from coterie.features.exec.job.executor.main import run_executor

        return run_executor(Invocation.decode(os.environ.pop(INVOCATION_VARIABLE)), Path(os.environ["RUNNER_TEMP"]))
    try:
        return _run_role(sys.argv[1:])
    except* (UserError, OSError, UnicodeEncodeError) as errors:
        error = next(iter(flatten_exceptions(errors)))
        text = error.describe() if isinstance(error, UserError) else str(error)
        if isinstance(error, UnicodeEncodeError):
            text = f"the name {error.object!a} is not UTF-8; rename it"
        _state_cause(text)
        write_outputs(Path(os.environ["GITHUB_OUTPUT"]), {"problem": text})
    return 1


if __name__ == "__main__":
    code = main()
    gc.freeze()  # skips the full collection at interpreter exit
    sys.exit(code)
