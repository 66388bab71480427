"""Rebuilds a file that `>` has emptied, from the runs that the record of `--done` names."""

from collections.abc import Generator, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from tempfile import TemporaryFile
from typing import TYPE_CHECKING

from coterie.cli.render.output import print_message
from coterie.client.calls.client import Client
from coterie.client.calls.connection import OptionalRoute, RequestRejected
from coterie.client.list_source import DaemonList
from coterie.features.exec.invocation import STEP
from coterie.features.exec.local.done_file import DoneFile
from coterie.features.exec.local.recorded_output import OutputSpool
from coterie.features.exec.local.standard_output import StandardOutput
from coterie.features.exec.receive.delivery import explain_damage
from coterie.features.exec.receive.lists.writer import ResultPrinter
from coterie.features.items.done_record import Result
from coterie.formats.humanize import format_count
from coterie.lists.reading import ListReader, OutputReader
from coterie.lists.records import Record
from coterie_protocols.errors import UserError
from coterie_protocols.names import RUN_CHARS_SHOWN

if TYPE_CHECKING:
    from coterie.features.exec.documents import ExecRunDocument


def list_lacking(done: DoneFile) -> list[Result]:
    """Return the results whose output the file will lack, if it is being rebuilt."""
    spool = done.output.spool
    return [result for result in done.record.results.values() if spool and result.printed and not spool.has(result.key)]


@contextmanager
def keep_output(
    client: Client, done: DoneFile, stdout: StandardOutput, scratch: Path, *, as_json: bool, is_partial: bool
) -> Generator[None]:
    """Enclose the deliveries. An emptied file gets its content back however they end. Raise UserError or OSError.

    A command that `is_partial` may leave results whose output has expired.
    """
    output = done.output
    output.require_lasting()
    if not output.is_emptied(stdout):
        output.continue_log(stdout, done.append)
        yield
        done.append(output.close_log(stdout))
        return
    with TemporaryFile(dir=scratch) as file:
        spool = output.spool = OutputSpool(file)
        done.append(output.mark(stdout))
        for run in dict.fromkeys(result.run for result in done.record.results.values() if result.printed or as_json):
            with tolerate_loss(run):
                _read_run(client, done, run, spool, scratch, as_json=as_json)
            spool.abandon_item()
        try:
            yield
        finally:
            spool.copy_to(stdout)
            if stdout.make_durable() and not list_lacking(done):
                output.spool = None
                done.append(output.mark(stdout, is_closed=True))
        stdout.raise_if_closed()
        if (lacking := list_lacking(done)) and not is_partial:
            raise UserError(
                f"the file lacks the expired output of {format_count(len(lacking), 'item')}, such as {lacking[0].item}",
                "to run them again, give `coterie exec` --stale redo; for only the new output, use `| cat >FILE`",
            )


def _read_run(client: Client, done: DoneFile, run: str, spool: OutputSpool, scratch: Path, *, as_json: bool) -> None:
    found: ExecRunDocument = client.get("/v1/exec", run=run)
    if not found["run"]:  # a record of 0.7.0 can lack it
        return
    source = DaemonList(client, found["run"], STEP)
    with closing(OutputReader(source, scratch)) as outputs, open_results(source, scratch) as (_, records):
        printer = ResultPrinter(outputs, spool, found["run"], as_json=as_json)
        for record in records:
            result = done.record.find(bytes.fromhex(record.row.key))
            if result is not None and result.run == run and result.failed == bool(record.row.error):
                printer.print(record, [done.files.to_item(name) for name in result.files])
                spool.end_item(record.row)


@contextmanager
def tolerate_loss(run: str) -> Generator[None]:
    """End the block if an earlier run has expired, or its machines are offline. Its items can run again."""
    try:
        with OptionalRoute(), explain_damage(run):
            yield
    except RequestRejected as error:
        print_message(f"cannot read run {run[:RUN_CHARS_SHOWN]}: {error.message}")


@contextmanager
def open_results(source: DaemonList, scratch: Path) -> Generator[tuple[ListReader, Iterator[Record]]]:
    """Yield a reader, and the results that are committed now, in any order."""
    with TemporaryFile(dir=scratch) as file:
        reader = ListReader(source, file, lambda _: None, is_ordered=False)
        yield reader, (record for records in reader.iter_rest() for record in records)
