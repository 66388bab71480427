"""A peer with its service, for testing user-visible behavior."""

from pathlib import Path

import trio

from coterie.cluster.daemon_service import Service
from coterie.cluster.requests import SubmitRequest
from coterie.cluster.runs.submitting import Submitter
from coterie.cluster.secrets.value_store import KeptValues
from coterie.cluster.views import RunView
from coterie.runner.actions.action_sources import ActionSources
from coterie.runner.output.logs import FileLogs
from coterie.store.blobs import KeptBlobs
from coterie.system.wall_clock import unix_ms
from protocols.building import Pen, key
from support.shell_doubles import Home

OTHER = key(2).peer_id
FLOW = """
name: ci
on: {workflow_dispatch: {inputs: {target: {type: choice, options: [test, prod], default: test}}}, push: {}}
jobs:
  build: {runs-on: ubuntu-latest, steps: [{run: make}]}
  test:
    needs: build
    runs-on: ubuntu-latest
    strategy: {matrix: {os: [a, b]}}
    steps: [{run: make test}]
"""
REQUEST = SubmitRequest("ci.yml", FLOW, "push")
BROKEN = "on: push\njobs: {build: {steps: 7}}\n"


class House:
    """A peer with its service. Blobs and logs are stored in real files."""

    def __init__(
        self,
        tmp_path: Path,
        author: Pen | None = None,
        number: int = 1,
        slots: int = 1,
        labels: tuple[str, ...] = ("ubuntu-latest",),
    ) -> None:
        blobs = KeptBlobs(tmp_path / "blobs", 10_000_000)
        logs = FileLogs(tmp_path / "logs", 1_000_000, unix_ms)
        self.home = Home(author, number, slots=slots, labels=labels, blobs=blobs, logs=logs)
        self.blobs, self.logs, self.stopping = blobs, logs, trio.Event()
        secret_store = KeptValues.below(tmp_path, unix_ms)
        self.submitter = Submitter(self.home.replica, blobs, secret_store, ActionSources(), tmp_path / "called")
        self.service = Service(
            key=self.home.key,
            name="home",
            data_dir=tmp_path,
            peer=self.home.peer,
            store=self.home.store,
            network=self.home.network,
            blobs=blobs,
            logs_here=logs,
            copies=self.home.copies,
            values=secret_store,
            submitter=self.submitter,
            stopping=self.stopping,
            started_at=0.0,
        )

    async def log(self, run: str, job: str, attempt: int | None = None, offset: int = 0, follow: bool = False) -> bytes:
        async with self.service.logs(run, job, attempt, offset, follow) as chunks:
            return b"".join([chunk async for chunk in chunks])

    async def until(self, run: str, status: str) -> RunView:
        """Wait until the run has this status, and return it."""
        with self.service.changes() as changes:
            while (view := self.service.run(run)).status != status:
                await anext(changes)
            return view


def shared(tmp_path: Path, slots: int = 0) -> tuple[Pen, House]:
    """Return the history of a two-member coterie and a harness for its founder, which has no slots by default."""
    author = Pen()
    author.join(2)
    return author, House(tmp_path, author, slots=slots)
