"""Assigns this machine's GPUs to the jobs that request them."""

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import trio

from coterie.system.gpus import GpuDevice, detect_gpus, find_nvidia_nodes, list_graphics_nodes, list_shared_nodes

_SELECTION_VARIABLES: Final = {"nvidia": "CUDA_VISIBLE_DEVICES", "amd": "ROCR_VISIBLE_DEVICES"}


@dataclass(frozen=True, slots=True)
class GpuAccess:
    """The device nodes that a job may open. `reserved` has the GPUs that no other job is assigned."""

    nodes: tuple[str, ...] = ()
    reserved: tuple[GpuDevice, ...] = ()

    def list_sandbox_nodes(self, *, shares_graphics: bool) -> tuple[str, ...]:
        """Return the nodes for the job's sandbox. With `shares_graphics`, a job without GPUs gets the DRM nodes."""
        return self.nodes or (list_graphics_nodes() if shares_graphics else ())

    def build_environment(self, *, hides_other_nodes: bool) -> dict[str, str]:
        """Return the variable that restricts the vendor's runtime to the reserved GPUs."""
        if not self.reserved:
            return {}
        ids = [gpu.id for gpu in self.reserved]
        if hides_other_nodes and all(gpu.id.isdigit() for gpu in self.reserved):
            ids = [str(index) for index in range(len(ids))]  # the runtimes number only the cards that they can open
        return {_SELECTION_VARIABLES[self.reserved[0].vendor]: ",".join(ids)}


NO_GPU_ACCESS: Final = GpuAccess()


class GpuPool:
    """The GPUs of the machine whose file system starts at `root`."""

    def __init__(self, root: Path = Path("/")) -> None:
        self._root = root
        self._in_use: set[GpuDevice] = set()
        self._released = trio.Event()

    @asynccontextmanager
    async def acquire(self, count: int, *, shared: bool) -> AsyncGenerator[GpuAccess]:
        """Reserve `count` GPUs, waiting until that many are free.

        If `count` is 0 or exceeds the number of GPUs, nothing is reserved. With `shared`, the job may then open all of
        them.
        """
        gpus = await trio.to_thread.run_sync(detect_gpus, self._root) if count else ()
        if not 0 < count <= len(gpus):
            root = self._root
            nodes = (*find_nvidia_nodes(root).values(), *list_shared_nodes(root), *list_graphics_nodes(root))
            yield GpuAccess(nodes) if shared else NO_GPU_ACCESS
            return
        while len(gpus) - len(self._in_use) < count:
            await self._released.wait()
        reserved = tuple(gpu for gpu in gpus if gpu not in self._in_use)[:count]
        self._in_use.update(reserved)
        try:
            own_nodes = (node for gpu in reserved for node in gpu.nodes)
            # An AMD card's own node is its DRM node. NVIDIA's DRM nodes are useless without the card's own node.
            graphics = list_graphics_nodes(self._root) if reserved[0].vendor == "nvidia" else ()
            yield GpuAccess((*own_nodes, *list_shared_nodes(self._root), *graphics), reserved)
        finally:
            self._in_use.difference_update(reserved)
            self._released.set()
            self._released = trio.Event()
