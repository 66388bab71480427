"""Selects the runs that `coterie watch` follows inside a clone, and waits for them after a push."""

from collections.abc import Collection, Iterable, Iterator, Sequence
from time import monotonic, sleep
from typing import Final

from coterie.cli.render.formatting import seconds_between
from coterie.cli.render.output import print_message
from coterie.cli.runs.clone import Clone, select_pushed_runs
from coterie.cli.runs.reasons import ROWS_MAX, fetch_reasons, format_reasons
from coterie.client.calls.client import Client
from coterie.formats.documents import RepositoryDocument, RepositoryReasonsDocument, RunRowDocument
from coterie.source.git.repository_names import find_hosted_name, find_repository_names
from coterie_protocols.errors import NotFound
from coterie_protocols.scheduling.authority.approval import APPROVAL_FILE

WAIT_S: Final = 30.0
DISCOVERY_WAIT_S: Final = 75.0
"""The default wait if there are discovered repositories, which are polled once a minute."""
POLL_INTERVAL_S: Final = 0.5
RECENT_S: Final = 120.0
"""A finished run of HEAD that is older than this yields to a run that is in progress."""


class HeadRuns:
    """The runs that the push of a clone's HEAD started."""

    def __init__(self, client: Client, clone: Clone) -> None:
        self._client = client
        self._clone = clone
        self._branches, self._tags = clone.list_head_names()
        self._repositories = client.repositories()["repositories"]
        self._clone_names = find_repository_names(clone.directory)
        self._foreign_names = self._find_foreign_names()
        self._recent = client.run_rows(ROWS_MAX)["rows"]
        self._known = clone.identify(self._recent) - self._foreign_names
        self._named = clone.find_repositories(self._repositories)
        self._own = self._named or self._known
        self._printed: set[str] = set()

    def _find_foreign_names(self) -> set[str]:
        """Return the names of other repositories, such as forks, that may have runs of the same commit.

        The set is empty if the clone's remote names no known repository, because it may be an alias for any of them.
        """
        own = [item for item in self._repositories if not _collect_names([item]).isdisjoint(self._clone_names)]
        return _collect_names(self._repositories) - _collect_names(own) if own else set()

    def list_foreign_runs(self) -> set[str]:
        """Return the IDs of the recent runs that say nothing about this clone: approvals, and others' commits."""
        return {
            row["run"]
            for row in self._recent
            if row["file"] == APPROVAL_FILE or (row["head"] and row["repository"] and not self.is_own(row))
        }

    def is_own(self, row: RunRowDocument) -> bool:
        """Return whether a run belongs to the clone's repository. On a forge, a shared commit may be that of a fork."""
        is_forge = find_hosted_name(self._clone_names) and "/" in row["repository"]
        names = (*self._named, *self._clone_names, *(() if is_forge else self._known))
        return row["repository"].lower() in map(str.lower, names)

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
        repositories, known = self._repositories, self._known
        is_expected = self._expects_run(known) or any(item["changes"] for item in self._fetch_reasons())
        if not (repositories or known) or (active and not is_expected):
            return []
        if wait_s is not None:
            return self._wait(pushed, wait_s, is_patient=True)
        is_discovering = any(item["mode"] == "discovered" for item in repositories)
        is_recorded = not _collect_names(repositories).isdisjoint(map(str.lower, self._own))
        may_be_polled = is_recorded or is_discovering or rows or self._clone.find_repositories(repositories, depth=1)
        if not may_be_polled and self._clone.query("remote"):
            message = f"no run has started for commit {self._clone.commit[:7]}, because no machine polls its repository"
            raise NotFound(message, "run `coterie repository add`, and push again")
        return self._wait(pushed, DISCOVERY_WAIT_S if is_discovering else WAIT_S, is_patient=False)

    def _expects_run(self, known: Collection[str]) -> bool:
        """Return whether HEAD seems to have been pushed to a repository whose pushes start runs."""
        is_known = not _collect_names(self._repositories).isdisjoint((*known, *self._named, *self._clone_names))
        return is_known and self._clone.may_be_pushed()

    def _wait(self, earlier: Sequence[RunRowDocument], wait_s: float, *, is_patient: bool) -> list[RunRowDocument]:
        commit, deadline = self._clone.commit[:7], monotonic() + wait_s
        seen = {row["run"] for row in earlier}
        while True:
            reasons, rows = self._fetch_reasons(), self._fetch()  # in this order, because a poller writes runs first
            if any(row["run"] not in seen for row in self._select(rows)):
                return self._select(rows)
            self._print(format_reasons(reasons))
            if monotonic() >= deadline or self._is_answered(reasons, rows, is_patient):
                break
            self._print([f"waiting up to {wait_s:g} s for a run of commit {commit}"])
            sleep(POLL_INTERVAL_S)
        if pushed := self._select(rows) or select_pushed_runs(rows):  # HEAD may have been pushed under another name
            return pushed
        hint = "check that it is pushed and matches a workflow's `on`; for polling problems: coterie repository list"
        if any(item["changes"] for item in reasons):
            hint = "if you have just opened a pull request or approved it, run: coterie watch --wait 120"
        elif not self._clone.may_be_pushed():
            hint = "it is not on a remote branch; push it first: git push"
        raise NotFound(f"no run has started for commit {commit}", hint)

    def _is_answered(
        self, reasons: Sequence[RepositoryReasonsDocument], rows: Sequence[RunRowDocument], is_patient: bool
    ) -> bool:
        """Return whether no further run is expected. A patient user also waits for a poller or a new pull request."""
        if reasons and not is_patient and not any(item["has_poller"] for item in reasons):
            return True
        changes = [change for item in reasons for change in item["changes"]]
        if not changes or any(change["awaits_pull_request"] for change in changes):
            return False
        if is_patient and any(not item["workflow"] for c in changes if c["pull_request"] for item in c["reasons"]):
            return False  # the whole pull request is held, for example until its approval
        refs = {change["ref"] for change in changes} | {row["branch"] or row["tag"] for row in rows}
        has_pull_request = any(change["pull_request"] for change in changes)
        defaults = {item["default_branch"] for item in self._repositories if item["repository"] in self._own}
        if is_patient and not has_pull_request and not self._branches <= defaults:
            return False
        # No poller sees a fork's branch. Otherwise, the commit of a pull request may just have been pushed to its base.
        is_fork = has_pull_request and not (self._named and self._clone.may_be_pushed())
        return self._tags <= refs and (is_fork or not self._branches or not self._branches.isdisjoint(refs))

    def _fetch_reasons(self) -> list[RepositoryReasonsDocument]:
        return [
            item
            for item in fetch_reasons(self._client, self._clone.commit)
            if item["repository"] in self._own or (item["changes"] and not self._own)
        ]

    def _print(self, lines: Iterable[str]) -> None:
        """Print the lines, unless they have all been printed before."""
        if not self._printed.issuperset(lines := list(lines)):
            self._printed.update(lines)
            for line in lines:
                print_message(line)

    def follow(self, rows: Sequence[RunRowDocument]) -> Iterator[RunRowDocument]:
        """Yield `rows`, and then the runs of HEAD that have started meanwhile. Then print why others did not start."""
        seen: set[str] = set()
        while rows:
            yield from rows
            seen.update(row["run"] for row in rows)
            rows = [row for row in self._select(self._fetch()) if row["run"] not in seen]
        self._print(format_reasons([item for item in self._fetch_reasons() if item["changes"]]))

    def _fetch(self) -> list[RunRowDocument]:
        rows = self._client.run_rows(ROWS_MAX, commit=self._clone.commit)["rows"]
        # The run that approves a fork's commit succeeds before that commit is tested.
        return [
            row for row in rows if row["file"] != APPROVAL_FILE and row["repository"].lower() not in self._foreign_names
        ]

    def _select(self, rows: Sequence[RunRowDocument]) -> list[RunRowDocument]:
        """Return the runs for HEAD's branch and tags. The same commit may have run earlier on another branch."""
        return [
            row
            for row in select_pushed_runs(rows)
            if not self._branches or (row["branch"] or row["head_branch"]) in self._branches or row["tag"] in self._tags
        ]


def _collect_names(repositories: Sequence[RepositoryDocument]) -> set[str]:
    return {name for item in repositories for name in (item["repository"].lower(), *item["bound_names"])}
