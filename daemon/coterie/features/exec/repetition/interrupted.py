"""Finds the results that a run has finished, but that the command which waited for it has not delivered."""

from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from coterie.cli.render.output import print_message
from coterie.cli.runs.follow import RUN_FINISHED
from coterie.client.calls.client import Client
from coterie.client.calls.connection import OptionalRoute
from coterie.client.list_source import DaemonList
from coterie.features.exec.invocation import STEP
from coterie.features.exec.local.done_file import DoneFile
from coterie.features.exec.receive.lists.earlier_output import open_results, tolerate_loss
from coterie.features.exec.receive.lists.following import ListDelivery
from coterie.features.exec.receive.lists.run_list import RunList
from coterie.features.exec.receive.outcome import DeliveryOptions
from coterie.features.exec.receive.watching import wait_until_stopped
from coterie.features.items.done_record import SLOT_BYTES
from coterie.features.items.recipe import Recipe
from coterie.formats.humanize import format_count
from coterie.lists.records import Row
from coterie_protocols.names import RUN_CHARS_SHOWN

if TYPE_CHECKING:
    from coterie.features.exec.documents import ExecRunDocument
    from coterie.formats.documents import RunDocument


def find_interrupted_run(client: Client, done: DoneFile) -> "RunDocument | None":
    """Its command has ended, because this one has the record."""
    if done.record.attended_run:
        with OptionalRoute():  # it can have expired, or belong to another coterie
            found: ExecRunDocument = client.get("/v1/exec", run=done.record.attended_run)
            return client.run(found["run"])
    return None


def stop_run(client: Client, run: "RunDocument") -> "RunDocument":
    """Both runs would start the same items."""
    if run["status"] not in RUN_FINISHED:
        client.cancel(run["run"], "another command continues its record")
        short_id = run["run"][:RUN_CHARS_SHOWN]
        print_message(f"cancelled run {short_id}, which an earlier command with this record has left")
        run = client.run(run["run"])
    return wait_until_stopped(client, run)


class UndeliveredResults:
    """The constructor and the methods raise UserError or OSError."""

    def __init__(self, client: Client, done: DoneFile, run: "RunDocument", scratch: Path) -> None:
        self._client = client
        self._done = done
        self._run = run
        self._first_run = done.record.attended_run
        self._scratch = scratch
        self.rows: list[Row] = []
        """Those of the finished items."""
        self.recipe: Recipe | None = None
        source = DaemonList(client, run["run"], STEP)
        with tolerate_loss(run["run"]), open_results(source, scratch) as (reader, records):
            run_list = RunList(source, reader, scratch)
            rows: list[Row] = []
            for row, _ in records:
                self.recipe = run_list.recipe
                is_finished = self.recipe is not None and (row.is_final or not row.error)
                if is_finished and self.recipe and not done.record.has_result(row, self._first_run, self.recipe):
                    rows.append(row._replace(files=(), large_files=(), stdout_copy="", stderr_tail=""))
            if self.recipe is not None and rows:
                done.append(done.record.add_dependencies(self.recipe, reader.opened))
            self.rows = rows

    def count_as_delivered(self, rows: list[Row]) -> None:
        """For a record that is only read."""
        for row in rows:
            self._done.record.add_result(row, self._first_run, (), self.recipe)

    def deliver(self, rows: list[Row], options: DeliveryOptions) -> None:
        """An item whose result cannot be written stays due."""
        short_id = self._run["run"][:RUN_CHARS_SHOWN]
        print_message(f"taking {format_count(len(rows), 'finished item')} from run {short_id}")
        target = options.change_target and options.change_target._replace(first_run=self._first_run)
        options = replace(options, change_target=target, first_run=self._first_run)
        run = self._run
        with ListDelivery(self._client, run["run"], options, self._scratch) as delivery:
            delivery.take({row.position for row in rows}, run, tolerate_loss(run["run"]))

    def distrust_earlier(self, rows: list[Row]) -> None:
        """These rows are not taken, but may have replaced the files of earlier results just before a kill."""
        record = self._done.record
        recorded_ns = self._done.modified_ns
        for row in rows:
            earlier = record.results.get(bytes.fromhex(row.key)[:SLOT_BYTES])
            paths = map(self._done.files.locate, earlier.files if earlier else ())
            if earlier and any(path.exists() and path.stat().st_ctime_ns >= recorded_ns for path in paths):
                self._done.append(record.put(earlier._replace(overwritten=True)))
