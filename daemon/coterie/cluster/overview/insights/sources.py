"""The data that the queries of this package read."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from coterie.cluster.daemon_service import DaemonService
from coterie.cluster.overview.run_index import IndexEntry, RunIndex
from coterie.cluster.overview.run_rows import RunRowBuilder
from coterie.cluster.runs.steps import fetch_records
from coterie_protocols.replica.queries.runs import RunQueries
from coterie_protocols.scheduling.tasks.step_records import JobSteps
from coterie_protocols.scheduling.tasks.task import DoneRecord

WAIT_S: Final = 1.5
"""The timeout for step records from other machines. A query then answers without them."""


@dataclass(frozen=True, slots=True)
class Sources:
    """The runs, their plans and their step records."""

    service: DaemonService
    index: RunIndex
    rows: RunRowBuilder

    @property
    def runs(self) -> RunQueries:
        return self.service.peer.node.runs

    def iter_repository(self, name: str) -> Iterator[IndexEntry]:
        """Iterate over a repository's runs, newest first, including those from before it was renamed."""
        entries = self.index.iter_newest() if name else ()
        return (entry for entry in entries if entry.repository.lower() == name.lower())

    async def fetch_records(self, results: Sequence[DoneRecord]) -> list[tuple[JobSteps, ...] | None]:
        """Return the step records of each result, or None if they are unavailable."""
        records = await fetch_records(results, self.service.blobs, self.service.blob_fetcher, WAIT_S)
        return [None if isinstance(jobs, str) else jobs for jobs in records]
