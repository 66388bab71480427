"""Lets a process of a job run Podman beside the job's engine, with the same storage.

Podman's remote client cannot pass SSH agents or secrets from variables to a build, or receive files from it.
"""

import json
import os
import socket
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from coterie.sandbox.hosted_paths import DOCKER_SOCKET, ENGINE_RUNTIME_DIR
from coterie.sandbox.processes.system_calls import CLONE_NEWCGROUP, CLONE_NEWNS, CLONE_NEWUSER, enter_namespace

START_S_MAX: Final = 120.0
JOB_ADDRESS: Final = "10.0.2.2"
"""The address at which slirp4netns lets containers reach the job's localhost."""
ENTRY_FILE: Final = f"{ENGINE_RUNTIME_DIR}/entry.json"
"""In the engine's own mount namespace, another file system covers this directory, and has a copy of the file."""


def describe_entry(podman: str, variables: Mapping[str, str]) -> str:
    """Return the content of ENTRY_FILE for the engine that runs in this process."""
    return json.dumps({"pid": os.getpid(), "podman": podman, "variables": variables})


def enter_engine() -> tuple[str, dict[str, str]]:
    """Start the engine if necessary, and move this process into its namespaces. Raise OSError on failure.

    Return the path of Podman, and the variables that configure it.
    """
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(START_S_MAX)
        connection.connect(DOCKER_SOCKET)
        connection.sendall(b"GET /_ping HTTP/1.0\r\n\r\n")
        connection.recv(1)
    entry, directory = json.loads(Path(ENTRY_FILE).read_bytes()), os.getcwd()
    for name, kind in (("user", CLONE_NEWUSER), ("mnt", CLONE_NEWNS), ("cgroup", CLONE_NEWCGROUP)):
        namespace = os.open(f"/proc/{entry['pid']}/ns/{name}", os.O_RDONLY | os.O_CLOEXEC)
        if not os.path.samestat(os.fstat(namespace), os.stat(f"/proc/self/ns/{name}")):
            enter_namespace(namespace, kind)
        os.close(namespace)
    os.chdir(directory)
    return entry["podman"], entry["variables"]
