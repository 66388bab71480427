"""Changes the packet filter of a job's network. No step has the capability to do so."""

import errno
import os
import subprocess

from coterie.sandbox.processes.system_calls import (
    CLONE_NEWNET,
    CLONE_NEWUSER,
    enter_namespace,
    keep_capability_on_exec,
)

UPDATE_S_MAX = 10
_CAP_NET_ADMIN = 12


class JobRules:
    """The rules of one job. `program` is the path of nft, and `namespaces` are the job's user and network ones."""

    def __init__(self, program: str, namespaces: list[int]) -> None:
        self._program = program
        self._user_namespace, self._net_namespace = map(os.dup, namespaces)

    def apply(self, commands: str) -> None:
        """Run nft commands as one transaction. Raise OSError on failure."""
        try:
            result = subprocess.run(
                (self._program, commands),
                env={},
                capture_output=True,
                text=True,
                timeout=UPDATE_S_MAX,
                check=False,
                preexec_fn=self._enter_job_network,
            )
        except subprocess.SubprocessError as error:
            raise OSError(errno.EPERM, f"cannot run nft in the job's network: {type(error).__name__}") from error
        if result.returncode:
            raise OSError(errno.EPERM, "nft failed: " + result.stderr.partition("\n")[0])

    def _enter_job_network(self) -> None:
        if os.geteuid() != 0:
            enter_namespace(self._user_namespace, CLONE_NEWUSER)
            keep_capability_on_exec(_CAP_NET_ADMIN)
        enter_namespace(self._net_namespace, CLONE_NEWNET)
