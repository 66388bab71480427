"""Builds the container options that pass a job's GPUs to its containers."""

from collections.abc import Sequence
from pathlib import Path
from typing import Final

from coterie.sandbox.gpu_pool import GpuAccess

CDI_DIRECTORIES: Final = (Path("/etc/cdi"), Path("/var/run/cdi"))


def build_gpu_options(
    access: GpuAccess, *, is_podman: bool, cdi_directories: Sequence[Path] = CDI_DIRECTORIES
) -> list[str]:
    """Return the options for the reserved GPUs or, if there are none, for all GPUs that the job may open.

    NVIDIA's container toolkit also mounts the driver's libraries. Docker invokes it through `--gpus`, and Podman
    through a Container Device Interface (CDI) specification. Without one, the container gets only the device nodes.
    """
    if any(Path(node).name.removeprefix("nvidia").isdigit() for node in access.nodes):
        ids = [gpu.id for gpu in access.reserved]
        if not is_podman:
            return ["--gpus", f'"device={",".join(ids)}"' if ids else "all"]
        if any(any(directory.glob("nvidia*")) for directory in cdi_directories):
            return [f"--device=nvidia.com/gpu={id_}" for id_ in ids or ["all"]]
    selection = access.build_environment(hides_other_nodes=True)
    return [
        *(f"--device={node}" for node in access.nodes),
        *(f"--env={name}={value}" for name, value in selection.items()),
    ]
