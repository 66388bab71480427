"""Gives a job the `coterie` command, and a credential with which it can submit worker tasks."""

import shlex
import sys
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

import coterie_protocols
from coterie.actions.runner.jobs.contexts import JobConfig
from coterie.node.ports.job_api import JobApi, JobIdentity
from coterie.system.locations import JOB_SOCKET_VARIABLE, JOB_TOKEN_VARIABLE
from coterie_protocols.workflow.authority.job_authority import get_planned_authority
from coterie_protocols.workflow.model import PlannedJob

_PACKAGE_DIRS: Final = [str(Path(__file__).parents[4]), str(Path(coterie_protocols.__path__[0]).parent)]
_PROGRAM: Final = f"import sys; sys.path += {_PACKAGE_DIRS!r}; from coterie.cli.main import main; main()"
"""Runs in isolated mode, which ignores the job's PYTHONPATH but also the user site that may contain Coterie."""


@asynccontextmanager
async def grant_task_access(api: JobApi | None, config: JobConfig, job: PlannedJob) -> AsyncGenerator[JobConfig]:
    """Yield the configuration with the command on PATH and, if its run's authority allows it, with a credential.

    A job without a credential still gets the socket variable, so that commands fail instead of keeping tasks locally.
    """
    workspace = config.workspace
    # The root may have a symlink that is named after the repository, and no repository name contains "+".
    command, socket_path = workspace.support / "+bin/coterie", workspace.root / "+api/socket"
    command.parent.mkdir()
    socket_path.parent.mkdir()
    command.write_text(f'#!/bin/sh\nexec {shlex.join((sys.executable, "-I", "-c", _PROGRAM))} "$@"\n')
    command.chmod(0o755)
    path = f"{workspace.to_job(command.parent)}:{config.base_env.get('PATH', '')}"
    env = {**config.base_env, "PATH": path, JOB_SOCKET_VARIABLE: str(socket_path)}
    # A self-hosted runner executes the forge's jobs, which may come from forks.
    hosts_runner = any(step.uses and step.uses.startswith("coterie/runner@") for step in job.steps)
    if api is None or hosts_runner or not get_planned_authority(config.submission).gets_credentials:
        yield replace(config, base_env=env)
        return
    on_request = partial(config.trace.block, "it used worker tasks")
    identity = JobIdentity(config.task.run, config.task.owners, config.masker.reveals_secret, on_request)
    async with api.open(socket_path, identity) as token:
        config.masker.add(token)
        yield replace(config, base_env={**env, JOB_TOKEN_VARIABLE: token})
