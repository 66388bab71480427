"""Finds artifacts that share a name because their jobs ran at the same time, and could not see each other's uploads."""

from collections.abc import Iterator
from dataclasses import dataclass, replace

from coterie_protocols.clock.ops import Artifact
from coterie_protocols.replica.queries.runs import RunQueries
from coterie_protocols.scheduling.runs.run import Run


@dataclass(frozen=True, slots=True)
class ArtifactConflict:
    """The artifact of `task`, renamed because `winner` uploaded another one as `name`."""

    name: str
    task: str
    winner: str
    renamed: Artifact

    def __str__(self) -> str:
        return (
            f"{self.task} and {self.winner} uploaded an artifact with the same name, {self.name!r}. Later jobs get "
            f"that of {self.winner}; the other is available as {self.renamed.name!r}. Give each upload its own name."
        )


def find_artifact_conflicts(run: Run, runs: RunQueries) -> Iterator[ArtifactConflict]:
    """Yield the artifacts that were displaced by a job that does not depend on theirs.

    A dependent job sees the artifact, so it can replace it only on purpose, with `overwrite`.
    """
    uploads: dict[str, list[tuple[str, Artifact]]] = {}
    results = [done for done in runs.get_results(run) if done.op.artifacts]
    for done in sorted(results, key=lambda done: (done.header.lamport, done.header.cid)):
        for artifact in done.op.artifacts:
            uploads.setdefault(artifact.name, []).append((done.op.task, replace(artifact, created_ms=done.op.ended_ms)))
    for name, (*earlier, (winner, kept)) in uploads.items():
        if not earlier or not kept.size_bytes:
            continue
        replaced = {job for task, _ in uploads[name] for job in runs.get_ancestor_jobs(run, task)}
        free_names = (new_name for number in range(2, 2**31) if (new_name := f"{name}.{number}") not in uploads)
        for task, artifact in earlier:
            if artifact.size_bytes and run.specs[task].job not in replaced:
                yield ArtifactConflict(name, task, winner, replace(artifact, name=next(free_names)))
