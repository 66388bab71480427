"""Manages the targets of `RUN --mount` for a Podman with DELETED_MOUNT_TARGETS, as a wrapper of the OCI runtime.

That Podman deletes each target after the instruction, even if the image had files there, and 4.3 also rejects relative
targets. It therefore gets targets that start with PREFIX, and the wrapper puts the real ones into the runtime's bundle.

This script is started by path and may use only the standard library.
"""

import json
import os
import shlex
import sys
from pathlib import Path
from typing import Final

PREFIX: Final = "/.mount-target-"
_CONFIG: Final = Path("config.json")
_NEW_TARGETS: Final = Path("new-targets.json")
"""Both files are in the bundle, which is the working directory of the runtime."""


def install_runtime(directory: Path) -> Path:
    """Write the wrapper, and return its path. It is a shell script because Podman polls the runtime."""
    command = shlex.join((sys.executable, "-I", "-S", __file__))
    script = f"""#!/bin/sh
for word; do case $word in create | delete) {command} $word || exit; esac; done
PATH=$PATH:/usr/local/bin:/usr/bin exec crun "$@"
"""
    (runtime := directory / "crun").write_text(script, encoding="utf-8", errors="surrogateescape")
    runtime.chmod(0o755)
    return runtime


def main() -> None:
    config = json.loads(_CONFIG.read_bytes())
    os.chroot(config["root"]["path"])  # links resolve in the image, but relative paths still lead to the bundle
    if sys.argv[1] == "delete":
        for target in filter(os.path.lexists, reversed(json.loads(_NEW_TARGETS.read_bytes()))):
            (os.rmdir if os.path.isdir(target) else os.unlink)(target)
        return
    targets: set[str] = set()
    for mount in config["mounts"]:
        if mount["destination"].startswith(PREFIX):
            target = os.path.join(config["process"]["cwd"], mount["destination"].removeprefix(PREFIX))
            mount["destination"] = os.path.normpath(target)
            targets.add(mount["destination"])
    config["mounts"].sort(key=lambda mount: mount["destination"].count("/"))  # a parent must not cover its children
    _CONFIG.write_bytes(json.dumps(config).encode())
    _NEW_TARGETS.write_bytes(json.dumps([path for path in sorted(targets) if not os.path.lexists(path)]).encode())


if __name__ == "__main__":
    main()
