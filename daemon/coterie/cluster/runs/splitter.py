"""Freezes the division of a run's tests in its plan, given the durations in earlier trusted runs."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import islice
from typing import Final

import trio

from coterie.cluster.runs.steps import fetch_records
from coterie.node.ports.blobs import Blobs
from coterie.node.transfer.blob_fetcher import BlobFetcher
from coterie_protocols.clock.ops import Submit
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.scheduling.authority.trust import get_declared_origin
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.workflow.blobs.document import decode_submission_untrusted, encode_submission
from coterie_protocols.workflow.planning.splits import SKIP_VARIABLE, Suite, SuiteHistory, assign_suites, find_suites
from coterie_protocols.workflow.planning.task_specs import WHOLE_RUN

RUNS_SEARCHED_MAX: Final = 10
WAIT_S_MAX: Final = 3.0
"""How long a submission waits for durations from other machines. One run's records may take a third of that."""
_BRANCH_EVENTS: Final = frozenset({"push", "schedule", "workflow_dispatch"})
"""Other events can test the code of a pull request."""

Durations = dict[str, SuiteHistory]


@dataclass(frozen=True, slots=True)
class Splitter:
    """Completes the ops of new runs. A rerun keeps the plan of its predecessor, and so its assignment."""

    replica: ReplicaQueries
    blobs: Blobs
    fetcher: BlobFetcher

    async def split_tests(self, op: Submit) -> Submit:
        """Return the op with a plan that assigns test files to shards, if a job asks for that."""
        data = self.blobs.read_bytes(op.plan)
        if not SKIP_VARIABLE.search(data.decode()):
            return op
        submission, durations = decode_submission_untrusted(data), Durations()
        if not (suites := find_suites(submission)):
            return op
        wanted = [suite for suite in suites if len(suite.shards) > 1]
        with trio.move_on_after(WAIT_S_MAX):
            for run in list(islice(self._iter_trusted_runs(op, submission.git.default_branch), RUNS_SEARCHED_MAX)):
                if wanted := [suite for suite in wanted if suite.id not in durations]:
                    durations = await self._read_durations(run, wanted) | durations
        submission = assign_suites(submission, suites, durations)
        return replace(op, plan=self.blobs.put(encode_submission(submission)))

    def _iter_trusted_runs(self, op: Submit, default_branch: str) -> Iterator[Run]:
        """Yield the workflow's finished runs on the default branch or the run's own ref, newest first.

        A commit that a poller fetched depends only on others that it did. A submitted one also uses this machine's.
        """
        runs, own = self.replica.runs, op.facts
        if own is None:
            return
        is_fetched = own.provenance is not None and own.provenance.is_fetched
        key = (own.repository, own.workflow), own.provenance.repository_id if own.provenance else ""
        for run in reversed(runs.all):
            if (
                (origin := run.origin)
                and (origin.file, origin.repository_id) == key
                and origin.event in _BRANCH_EVENTS
                and origin.ref in (own.ref, f"refs/heads/{default_branch}")
                and not origin.is_trial
                and runs.has_ended(run)
                and run.submission
                and not get_declared_origin(run.submission.op.facts)
                and (
                    self.replica.coterie.repositories.is_fetched(run)
                    or (not is_fetched and origin.submitter == self.replica.me)
                )
            ):
                yield run

    async def _read_durations(self, run: Run, suites: Sequence[Suite]) -> Durations:
        """Return the durations of the suites whose jobs all succeeded.

        If a shard failed without running a test, its files may have none left. Its suite then starts afresh.
        """
        runs, durations = self.replica.runs, Durations()
        for job in dict.fromkeys((WHOLE_RUN, *(suite.job for suite in suites))):
            views = [runs.get_task(run, id) for id, spec in run.specs.items() if spec.job == job and not spec.deferred]
            has_passed = all(view.status in ("success", "skipped") for view in views)
            results = [v.done for v in views if v.done and v.done.op.steps and (has_passed or v.status == "failure")]
            records = await fetch_records(results, self.blobs, self.fetcher, WAIT_S_MAX / 3)
            if any(isinstance(jobs, str) for jobs in records):
                continue
            for tests in (item.tests for jobs in records if not isinstance(jobs, str) for item in jobs):
                if tests and tests.suite and (has_passed or not tests.durations):
                    durations.setdefault(tests.suite, SuiteHistory()).add(tests)
        return durations
