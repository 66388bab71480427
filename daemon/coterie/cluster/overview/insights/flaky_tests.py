"""Finds the tests that both passed and failed for the same source tree, in the same job of a matrix."""

from collections import defaultdict
from collections.abc import Container, Hashable, Sequence
from typing import Final, NamedTuple

import trio

from coterie.cluster.overview.insights.sources import Sources
from coterie.cluster.overview.insights.views import HistoriesView, HistoryView, Outcome, PastOutcomeView
from coterie.cluster.overview.run_index import IndexEntry
from coterie.system.wall_clock import format_rfc3339
from coterie_protocols.scheduling.authority.trust import get_declared_origin
from coterie_protocols.scheduling.tasks.step_records import JobTests, compute_test_id

RUNS_COMPARED_MAX: Final = 30
TESTS_SHOWN: Final = 200
_OWN_CODE_EVENTS: Final = frozenset({"push", "pull_request", "merge_group", "schedule", "workflow_dispatch", "release"})
"""Other events run on the default branch, but often test another commit, which can be a fork's."""


class _Report(NamedTuple):
    """The test results of one execution of a job."""

    entry: IndexEntry
    job: str
    ended_ms: int
    tests: JobTests
    failed: frozenset[tuple[str, str]]

    def get_outcome(self, test: tuple[str, str]) -> Outcome | None:
        return (
            "failed" if test in self.failed else "passed" if compute_test_id(*test) in self.tests.passed_ids else None
        )


async def find_test_histories(sources: Sources, own: IndexEntry) -> HistoriesView:
    """Compare a run's tests with those of its other attempts, and of the workflow's recent trusted runs."""
    trees = await _select_runs(sources, own)
    same_tree = [entry for entry, tree in trees if tree == trees[0][1]]
    own_reports, has_own = await _fetch_reports(sources, [own])
    reports, is_complete = await _fetch_reports(sources, same_tree, {report.job for report in own_reports})
    if (failing := {report.job for report in reports if report.failed}) and len(trees) > len(same_tree):
        reports, is_complete = await _fetch_reports(sources, [entry for entry, _ in trees], failing)
    tree_of = {entry.run.id: tree for entry, tree in trees}
    views: list[HistoryView] = []
    for report in own_reports:
        related = [other for other in reports if other.job == report.job]
        alike = (other for other in related if tree_of[other.entry.run.id] == trees[0][1])
        tests = dict.fromkeys((test.suite, test.name) for other in (report, *alike) for test in other.tests.failures)
        for test in list(tests)[:TESTS_SHOWN]:
            if outcome := report.get_outcome(test):
                outcomes = [(other, past) for other in related if (past := other.get_outcome(test))]
                by_tree = defaultdict[Hashable, set[Outcome]](set)
                for other, past in outcomes:
                    by_tree[tree_of[other.entry.run.id]].add(past)
                history = tuple(_describe_outcome(sources, *item) for item in outcomes)
                is_flaky = any(len(seen) > 1 for seen in by_tree.values())
                views.append(HistoryView(report.job, *test, outcome, is_flaky, history))
            await trio.lowlevel.checkpoint()
    views.sort(key=lambda view: view.outcome)
    return HistoriesView(own.run.id, tuple(views[:TESTS_SHOWN]), has_own and is_complete)


async def _select_runs(sources: Sources, own: IndexEntry) -> list[tuple[IndexEntry, Hashable]]:
    """Return the runs to compare, starting with `own`, each with a key that is equal for runs of the same tree.

    Untrusted runs are left out before the limit applies, so they can neither add evidence nor displace it.
    """
    runs, get_commit = sources.runs, sources.rows.get_commit
    original, attempts, others = runs.get_original(own.run), [own], list[IndexEntry]()
    for entry in sources.index.iter_newest():
        if entry.origin.file != own.origin.file or entry.run is own.run:
            continue
        if runs.get_original(entry.run) is original:
            if _is_repetition(entry, own):
                attempts.append(entry)
        elif len(others) < RUNS_COMPARED_MAX and own.repository and entry.origin.event in _OWN_CODE_EVENTS:
            await trio.lowlevel.checkpoint()
            if _tests_trusted_commit(sources, entry):
                others.append(entry)
    await sources.rows.fetch_plans([own, *others])
    others = [entry for entry in others if get_commit(entry).sha and _tests_trusted_commit(sources, entry)]
    tree_ids = {commit.sha: commit.tree for commit in map(get_commit, (own, *others)) if commit.tree}

    def identify(entry: IndexEntry) -> Hashable:
        assert entry.run.submission is not None, "only submitted runs are listed"
        sha = get_commit(entry).sha
        return tree_ids.get(sha, sha), tuple(sorted(entry.run.submission.op.inputs.items()))

    own_tree = identify(own) if get_commit(own).sha and _tests_trusted_commit(sources, own) else None
    return [*((entry, own_tree) for entry in attempts[:RUNS_COMPARED_MAX]), *((e, identify(e)) for e in others)]


def _is_repetition(entry: IndexEntry, own: IndexEntry) -> bool:
    """Return whether another attempt had the same files. In a debug run, a user can change them."""
    assert entry.run.submission is not None, "only submitted runs are listed"
    assert own.run.submission is not None, "only submitted runs are listed"
    one, two = entry.run.submission.op, own.run.submission.op
    return one.source == two.source and not (one.is_debug or two.is_debug)


def _tests_trusted_commit(sources: Sources, entry: IndexEntry) -> bool:
    assert entry.run.submission is not None, "only submitted runs are listed"
    origin = get_declared_origin(entry.run.submission.op.facts) or sources.rows.get_commit(entry).untrusted
    return entry.origin.event in _OWN_CODE_EVENTS and not (origin or entry.origin.is_trial)


async def _fetch_reports(
    sources: Sources, entries: Sequence[IndexEntry], jobs: Container[str] | None = None
) -> tuple[list[_Report], bool]:
    """Return the reports of `jobs` or of all jobs, newest first, and whether all were available.

    A result that later runs have reused counts once, for the run that produced it.
    """
    results = {
        done.op.steps: (entry, done)
        for entry in sorted(entries, key=lambda entry: -entry.origin.submitted_ms)
        for done in sources.runs.get_results(entry.run)
        if done.op.steps and (jobs is None or done.op.task in jobs or done.op.jobs)
    }
    records = await sources.fetch_records([done for _, done in results.values()])
    reports = [
        _Report(entry, job.id, done.op.ended_ms, tests, frozenset((test.suite, test.name) for test in tests.failures))
        for (entry, done), found in zip(results.values(), records, strict=True)
        for job in found or ()
        if (tests := job.tests)
    ]
    return reports if jobs is None else sorted(reports, key=lambda report: -report.ended_ms), None not in records


def _describe_outcome(sources: Sources, report: _Report, outcome: Outcome) -> PastOutcomeView:
    commit = sources.rows.get_commit(report.entry).head
    return PastOutcomeView(report.entry.run.id, commit, outcome, format_rfc3339(report.ended_ms))
