"""Runs one command, and stores its output whether or not it succeeds."""

import time
from pathlib import Path

from coterie.engine.distributed.runner_commands import write_outputs
from coterie.features.exec.invocation import FILES_DIR, FIRST_LINE, LAST_LINE, SINGLE_ARTIFACT, STDOUT_MEMBER
from coterie.features.exec.job.launcher import Launcher, compute_retry_delay, write_log


def run_single(launcher: Launcher, temporary: Path, output: Path) -> int:
    stdout = temporary / "coterie-stdout"
    for name in launcher.invocation.outputs:
        (launcher.directory / name).mkdir(parents=True, exist_ok=True)
    write_log(FIRST_LINE)
    try:
        launcher.set_up()
        code = _run_with_retries(launcher, stdout)
    finally:
        write_log(LAST_LINE)
    if launcher.is_stopping:
        return 1
    if launcher.invocation.outputs or stdout.stat().st_size:
        _store(launcher, stdout)
    write_outputs(output, {"exit_code": str(code)})  # last, because it says that the output is complete
    return code


def _run_with_retries(launcher: Launcher, stdout: Path) -> int:
    invocation = launcher.invocation
    with stdout.open("wb") as file:
        ended = launcher.run(invocation.arguments, file)
        for failures in range(1, 1 + invocation.retries):
            if not ended.code or launcher.is_stopping:
                break
            write_log(f"Retrying after exit code {ended.code}.")
            time.sleep(compute_retry_delay(failures))
            ended = launcher.run(invocation.arguments, file)
    return ended.code


def _store(launcher: Launcher, stdout: Path) -> None:
    from coterie.engine.functions.archives import add_directory, create_artifact
    from coterie.features.exec.job.files import require_plain_files

    with create_artifact(SINGLE_ARTIFACT) as archive:
        archive.write(stdout, STDOUT_MEMBER)
        for name in launcher.invocation.outputs:
            add_directory(archive, launcher.directory / name, Path(FILES_DIR, name))
    for name in launcher.invocation.outputs:
        require_plain_files(launcher.directory / name)
