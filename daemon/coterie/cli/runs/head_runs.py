"""Selects the runs that `coterie watch` follows inside a clone, and waits for them after a push."""

from collections.abc import Collection, Iterator, Sequence
from time import monotonic, sleep
from typing import Final

from coterie.actions.source.git.repository_names import find_repository_names
from coterie.cli.render.formatting import seconds_between
from coterie.cli.render.output import print_message
from coterie.cli.runs.clone import Clone, select_pushed_runs
from coterie.client.calls.client import Client
from coterie.formats.documents import RepositoryDocument, RunRowDocument
from coterie_protocols.errors import NotFound

WAIT_S: Final = 30.0
DISCOVERY_WAIT_S: Final = 75.0
"""The default wait if there are discovered repositories, which are polled once a minute."""
POLL_INTERVAL_S: Final = 0.5
RECENT_S: Final = 120.0
"""A finished run of HEAD that is older than this yields to a run that is in progress."""
ROWS_MAX: Final = 200


class HeadRuns:
    """The runs that the push of a clone's HEAD started."""

    def __init__(self, client: Client, clone: Clone) -> None:
        self._client = client
        self._clone = clone
        self._branches, self._tags = clone.list_head_names()
        self._repositories = client.repositories()["repositories"]
        self._clone_names = find_repository_names(clone.directory)
        self._foreign_names = self._find_foreign_names()

    def _find_foreign_names(self) -> set[str]:
        """Return the names of other repositories, such as forks, that may have runs of the same commit.

        The set is empty if the clone's remote names no known repository, because it may be an alias for any of them.
        """
        own = [item for item in self._repositories if not _collect_names([item]).isdisjoint(self._clone_names)]
        return _collect_names(self._repositories) - _collect_names(own) if own else set()

    def find(self, active: Collection[str], wait_s: float | None) -> list[RunRowDocument]:
        """Return the runs, or an empty list if the user more likely means one of the `active` runs.

        Raise NotFound if a run was expected, and none started within `wait_s`.
        """
        rows = self._fetch()
        pushed = self._select(rows)
        if any(row["ended_at"] is None for row in pushed):
            return pushed
        if any(row["run"] in active and not row["is_automatic"] for row in rows):
            return []
        if pushed and self._tags <= {row["tag"] for row in rows}:
            is_recent = any(seconds_between(row["ended_at"], None) < RECENT_S for row in pushed)
            return pushed if is_recent or not active else []
        repositories = self._repositories
        known = self._clone.identify(self._client.run_rows(ROWS_MAX)["rows"])
        if not (repositories or known) or (active and not self._expects_run(known)):
            return []
        if wait_s is None:
            wait_s = DISCOVERY_WAIT_S if any(item.get("mode") == "discovered" for item in repositories) else WAIT_S
        return self._wait(pushed, wait_s)

    def _expects_run(self, known: Collection[str]) -> bool:
        """Return whether HEAD seems to have been pushed to a repository whose pushes start runs."""
        is_known = not _collect_names(self._repositories).isdisjoint((*known, *self._clone_names))
        return is_known and self._clone.may_be_pushed()

    def _wait(self, earlier: Sequence[RunRowDocument], wait_s: float) -> list[RunRowDocument]:
        commit, deadline = self._clone.commit[:7], monotonic() + wait_s
        print_message(f"waiting up to {wait_s:g} s for a run of commit {commit}")
        seen = {row["run"] for row in earlier}
        while True:
            rows = self._fetch()
            if any(row["run"] not in seen for row in self._select(rows)):
                return self._select(rows)
            if monotonic() >= deadline:
                break
            sleep(POLL_INTERVAL_S)
        if pushed := self._select(rows) or select_pushed_runs(rows):  # HEAD may have been pushed under another name
            return pushed
        raise NotFound(
            f"no run has started for commit {commit}",
            "check that it is pushed and matches a workflow's `on`; for polling problems: coterie repository list"
            if self._clone.may_be_pushed()
            else "it is not on a remote branch; push it first: git push",
        )

    def follow(self, rows: Sequence[RunRowDocument]) -> Iterator[RunRowDocument]:
        """Yield `rows`, and then the runs of HEAD that have started meanwhile."""
        seen: set[str] = set()
        while rows:
            yield from rows
            seen.update(row["run"] for row in rows)
            rows = [row for row in self._select(self._fetch()) if row["run"] not in seen]

    def _fetch(self) -> list[RunRowDocument]:
        rows = self._client.run_rows(ROWS_MAX, commit=self._clone.commit)["rows"]
        return [row for row in rows if row["repository"].lower() not in self._foreign_names]

    def _select(self, rows: Sequence[RunRowDocument]) -> list[RunRowDocument]:
        """Return the runs for HEAD's branch and tags. The same commit may have run earlier on another branch."""
        return [
            row
            for row in select_pushed_runs(rows)
            if not self._branches or (row["branch"] or row["head_branch"]) in self._branches or row["tag"] in self._tags
        ]


def _collect_names(repositories: Sequence[RepositoryDocument]) -> set[str]:
    return {name for item in repositories for name in (item["repository"].lower(), *item.get("bound_names", ()))}
