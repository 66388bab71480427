"""The files that a submission has sent, and the temporary ones from which it sends them."""

from collections.abc import Iterable
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Final

from coterie.client.calls.client import Client
from coterie.features.exec.send.tree import LocalTree, append_to_source

if TYPE_CHECKING:
    from coterie.features.exec.documents import ExecLimitsDocument

INPUTS_ROUTE: Final = "/v1/exec/inputs"


@dataclass
class Uploads:
    client: Client
    tree: LocalTree
    scratch: Path
    artifacts: dict[str, str] = field(default_factory=dict[str, str])
    """The CID of each artifact that the run starts with."""
    is_dry_run: bool = False
    is_scheduled: bool = False
    unsent_bytes: int = 0
    """The size of the artifacts of a dry run."""

    @property
    def source(self) -> Path:
        return self.scratch / "source.tar"

    @property
    def archive(self) -> Path:
        return self.scratch / "input.zip"

    @cached_property
    def blob_bytes_max(self) -> int:
        limits: ExecLimitsDocument = self.client.get("/v1/exec/limits")
        return limits["blob_bytes_max"]

    def add_artifact(self, name: str, path: Path) -> None:
        if self.is_dry_run:
            self.unsent_bytes += path.stat().st_size
        else:
            self.artifacts[name] = self.client.put_blob(path, INPUTS_ROUTE)["cid"]

    def append_to_source(self, files: Iterable[tuple[str, bytes | Path]]) -> None:
        append_to_source(self.source, files, self.tree.packed_end)

    def attach(self, path: Path, *, artifact: str, member: str) -> None:
        """Send a file as an artifact. A schedule has none, so the file becomes a member of its source tree."""
        if self.is_scheduled:
            self.append_to_source([(member, path)])
        else:
            self.add_artifact(artifact, path)

    def measure(self) -> int:
        """Return the size of the source tree and the artifacts of a dry run."""
        return self.source.stat().st_size + self.unsent_bytes
