"""Compares a submission with its record, and gives it the items that have to run."""

import os
from collections import Counter
from contextlib import closing
from dataclasses import replace
from functools import cached_property
from pathlib import Path

from coterie.cli.render.output import print_message
from coterie.cli.runs.follow import RUN_FINISHED
from coterie.client.calls.client import Client
from coterie.features.exec.local.done_file import DoneFile
from coterie.features.exec.local.file_digests import hash_path
from coterie.features.exec.options import Options
from coterie.features.exec.receive.lists.earlier_output import list_lacking
from coterie.features.exec.receive.lists.failed_files import FailedFiles
from coterie.features.exec.receive.local_files import LocalFiles
from coterie.features.exec.receive.outcome import DeliveryOptions
from coterie.features.exec.repetition.former_chunks import drop_chunks, keep_chunks, list_former_chunks, refuse_loss
from coterie.features.exec.repetition.interrupted import UndeliveredResults, find_interrupted_run, stop_run
from coterie.features.exec.repetition.stale import StaleResults, describe_stale
from coterie.features.exec.send.list_submission import ListSubmission
from coterie.features.exec.send.lists.chunks import Chunks
from coterie.features.exec.send.lists.keys import find_continued_chunks
from coterie.features.exec.send.lists.subset import Subset
from coterie.features.items.done_record import SLOT_BYTES, DoneRecord, Result, compute_key
from coterie.features.items.review import Review, adopt_results, explain_change
from coterie.formats.humanize import format_count
from coterie.system.input_files import STDIN
from coterie_protocols.errors import UserError


class Repetition:
    """The methods raise UserError or OSError."""

    def __init__(
        self, client: Client, options: Options, submission: ListSubmission, delivery: DeliveryOptions, scratch: Path
    ) -> None:
        assert delivery.done is not None, "a repetition has a record"
        self._client = client
        self._options = options
        self._submission = submission
        self._delivery = delivery
        self._done: DoneFile = delivery.done
        self._record = delivery.done.record
        self._scratch = scratch
        self._today = submission.describe_recipe()
        self._keys: list[bytes] = []
        self._outdated_chunks: list[Result] = []
        """Those that their file no longer has."""

    def select(self) -> Review:
        """Raise StaleResults unless the user has said what to do with those."""
        if self._options.cron:
            return self._select_for_schedule()
        self._done.append(adopt_results(self._record, self._today))
        self._take_interrupted()
        self._read_keys()
        unknown_edits = self._review_unrecorded_edits()
        review = Review(self._record, self._keys, self._submission.plan_whole_list(), self._today, self._explain_loss)
        lost = self._list_lost_output()
        self._check([*review.stale.values(), *unknown_edits, *(self._explain_loss(result) for result in lost)])
        self._done.append(b"".join(self._record.put(result._replace(printed=False)) for result in lost))
        if self._options.stale == "keep":
            self._done.append(review.keep(self._trim))
        rest = review.plan_rest(self._options.first)
        repeats = rest.repeats.union(result.key[:SLOT_BYTES].hex() for result in self._outdated_chunks)
        recipe = replace(self._today, repeats=repeats)
        known_keys = review.iter_known_keys()
        self._submission.subset = Subset(rest.plan, rest.positions, self._keys, rest.pending, known_keys, recipe)
        if not self._options.dry_run:
            self._remove_failed_files(review)
            self._report(review, self._submission.subset)
        return review

    def _remove_failed_files(self, review: Review) -> None:
        destination = self._delivery.destination
        results = (self._record.find(key) for key in self._keys if key not in review.stale)
        with closing(FailedFiles(destination, LocalFiles(destination, force=False))) as files:
            files.forget(result.item for result in results if result is not None and not result.failed)

    def _read_keys(self) -> None:
        self._keys = self._submission.read_keys(self._today.source)
        self._done.commit(self._delivery.shown.stdout)
        if self._today.source not in ("", str(STDIN)):
            self._review_former_chunks()
        if (spool := self._done.output.spool) is not None:
            spool.numbers = {key[:SLOT_BYTES]: number for number, key in enumerate(self._keys, 1)}

    def _review_unrecorded_edits(self) -> list[str]:
        """Return a reason for each result of 0.7.0 whose input has changed, perhaps only by that result's edit."""
        if not self._options.apply:
            return []
        pairs = ((key, self._record.results.get(key[:SLOT_BYTES])) for key in self._keys)
        edited = [
            result._replace(key=key) for key, result in pairs if result and not result.recipe and result.key != key
        ]
        if self._options.stale == "keep":
            self._done.append(b"".join(map(self._record.put, edited)))
        return ["release 0.7.0 has not recorded whether their inputs have their edits"] * len(edited)

    def _review_former_chunks(self) -> None:
        chunks = self._submission.items
        assert isinstance(chunks, Chunks), "only chunks have a source"
        former = list_former_chunks(self._done, self._today.source, self._keys)
        continued = find_continued_chunks(self._record, chunks, former)
        is_same_file = continued or any(map(self._record.find, self._keys))
        if self._options.stale == "keep":
            former = keep_chunks(self._done, former, continued)
        elif not (is_same_file or self._delivery.force or self._options.dry_run):
            refuse_loss(self._done, former, str(chunks.source))
        self._outdated_chunks = former

    def _select_for_schedule(self) -> Review:
        """It gets all items, because each of its runs selects for itself."""
        from coterie.features.exec.send.lists.schedule_record import RecordCopy  # slow to import

        keys = self._submission.read_keys("")
        plan = self._submission.plan_whole_list()
        copy = RecordCopy(self._client, str(self._options.name), self._done, self._scratch)
        review = Review(copy.record, keys, plan, self._today)
        self._check(list(review.stale.values()))
        if review.stale and not self._options.dry_run:
            if self._options.stale == "keep":
                copy.keep(review.keep())
            else:
                copy.forget_kept()
        recipe = replace(self._today, keeps_stale=self._options.stale == "keep" or copy.has_kept_results)
        whole = Review(DoneRecord(), keys, plan, None).plan_rest()
        self._submission.subset = Subset(whole.plan, whole.positions, keys, recipe=recipe)
        return review

    def _check(self, reasons: list[str]) -> None:
        if reasons and not self._options.dry_run:
            if self._options.stale is None:
                raise StaleResults(reasons)
            print_message(f"{describe_stale(Counter(reasons))}; continuing with --stale {self._options.stale}")

    def _take_interrupted(self) -> None:
        options = self._options
        if options.is_detached and self._record.is_attended_detached:  # the user collects each with `coterie output`
            return
        run = find_interrupted_run(self._client, self._done)
        if run is not None and not options.dry_run:
            if self._record.is_attended_detached and run["status"] not in RUN_FINISHED:
                hint = f"cancel it, or wait for it: {self._delivery.format_delivery(run['run'])} --follow"
                raise UserError("a detached run with this record is still going", hint)
            run = stop_run(self._client, run)
        if run is None or not self._record.is_attended_open:
            return
        results = UndeliveredResults(self._client, self._done, run, self._scratch)
        rows = results.rows
        if rows and options.each_file:
            versions = {key[:SLOT_BYTES].hex(): key.hex() for key in self._submission.read_keys("")}
            rows = [row for row in rows if versions.get(row.key[: 2 * SLOT_BYTES], row.key) == row.key]
        if options.dry_run:
            results.count_as_delivered(rows)
            return
        if rows and results.recipe is not None and options.stale != "keep":
            reason = explain_change(self._record, self._record.dependencies[results.recipe.name], self._today)
            if reason and options.stale is None:
                raise StaleResults([reason] * len(rows))
            rows = [] if reason else rows
        taken = {row.position for row in rows}
        results.distrust_earlier([row for row in results.rows if row.position not in taken])
        if rows:
            self._require_output_for_results()
            results.deliver(rows, self._delivery)
            self._delivery.shown.stdout.raise_if_closed()
            if options.apply:
                self._submission.forget_listing()
                self._today = self._submission.describe_recipe()
        self._done.note_attended("")

    def _require_output_for_results(self) -> None:
        if self._options.is_detached:
            hint = f"deliver them first: {self._delivery.format_delivery(self._record.attended_run)}"
            raise UserError("an interrupted run has finished items, which --detach cannot deliver", hint)

    def _list_lost_output(self) -> list[Result]:
        """Return the results that cannot run again, because their items have left the list."""
        if not (lacking := list_lacking(self._done)):
            return []
        slots = {key[:SLOT_BYTES] for key in (*self._keys, *(result.key for result in self._outdated_chunks))}
        is_crawl = self._options.can_add
        return [each for each in lacking if each.key[:SLOT_BYTES] not in slots and not (each.number and is_crawl)]

    def _explain_loss(self, result: Result) -> str:
        files = self._done.files
        for name in result.files:
            if not files.exists(name):
                return f"{os.path.relpath(files.locate(name))} is missing"
        if result.overwritten:
            return "other items have replaced their files"
        if result.branch and result.branch not in self._branches:
            return f"the branch {result.branch} is missing"
        if undone := self._list_undone_edits(result):
            return f"the edit of {undone[0]} was undone"
        spool = self._done.output.spool
        return "their output has expired" if spool and result.printed and not spool.has(result.key) else ""

    @cached_property
    def _branches(self) -> set[str]:
        target = self._delivery.change_target
        return target.list_branches() if target and target.prefix else set()

    def _list_undone_edits(self, result: Result) -> list[str]:
        edits = self._record.edits.get((result.key, result.run))
        if not edits:
            return []
        root = self._submission.root
        return [
            name for name, edit in edits.items() if edit.old != edit.new and hash_path(f"{root}/{name}") == edit.old
        ]

    def _trim(self, result: Result) -> Result:
        """Return a result without what it has lost."""
        if undone := self._list_undone_edits(result):
            edits = self._record.edits[result.key, result.run]
            unchanged = {name: edits[name]._replace(new=edits[name].old) for name in undone}
            self._done.append(self._record.add_edits(result.key.hex(), result.run, unchanged))
        spool = self._done.output.spool
        is_printed = result.printed and (spool is None or spool.has(result.key))
        files = tuple(filter(self._done.files.exists, result.files))
        branch = result.branch if result.branch in self._branches else ""
        return result._replace(files=files, printed=is_printed, branch=branch)

    def _report(self, review: Review, subset: Subset) -> None:
        path = self._done.path
        if skipped := len(self._keys) - review.listed_count:
            print_message(f"skipped {skipped:,} of {format_count(len(self._keys), 'item')}, which {path} has")
        if subset.pending:
            print_message(f"continuing with {format_count(len(subset.pending), 'added item')} from {path}")
        status = self._delivery.shown.stdout.stat_file()
        if status is not None and status.st_size and self._done.output.is_log(self._delivery.shown.stdout):
            keys = (*subset.select(self._keys), *(compute_key(item.text) for item in subset.pending))
            earlier = (*(self._record.results.get(key[:SLOT_BYTES]) for key in keys), *self._outdated_chunks)
            if count := sum(result is not None and result.printed for result in earlier):
                print_message(
                    f"the output file keeps the earlier rows of {format_count(count, 'item')} that will run again; "
                    "with > instead of >>, it is rebuilt with only the current output"
                )

    def drop_outdated_chunks(self) -> None:
        """Call it after a success. Their results stay until all of today's chunks have one."""
        if self._outdated_chunks and all(map(self._record.find, self._keys)):
            drop_chunks(self._done, self._outdated_chunks, self._delivery)
