"""Offers this machine's volumes while they exist, and matches their lists against what the clock says about a run."""

from collections.abc import Sequence
from fnmatch import fnmatchcase
from typing import Final

import structlog
import trio

from coterie.actions.runner.jobs.volumes import Volume
from coterie.cluster.runs.lineage import iter_attempts, list_non_pollers
from coterie.node.peer.named_submitters import SubmitterResolver
from coterie.node.peer.peer import Peer
from coterie.node.ports.events import Store
from coterie.system.changes import ChangeNotifier
from coterie_protocols.names import PeerId, RunId
from coterie_protocols.policy import Policy
from coterie_protocols.scheduling.runs.run import Run

CHECK_INTERVAL_S: Final = 10.0
_REMEDY: Final = "create it for the daemon's user; for the system service, see docs/guides/volumes.md"

log = structlog.get_logger(__name__)


class VolumeAccess:
    def __init__(self, volumes: Sequence[Volume], peer: Peer, store: Store, own_name: str) -> None:
        self._volumes = volumes
        self._peer = peer
        self._node = peer.node
        users = (user for volume in volumes for user in (*volume.readers, *volume.writers))
        machines = tuple(user for user in users if "/" not in user)
        self._machines = SubmitterResolver(Policy(submitters=machines), store, own_name, "volumes")
        self._problems: dict[Volume, str] = {}
        self.changes = ChangeNotifier[None]()

    @property
    def labels(self) -> set[str]:
        return {volume.label for volume, problem in self._problems.items() if not problem}

    async def watch(self) -> None:
        """Run until cancelled, unless there are no volumes."""
        while self._volumes:
            self._machines.resolve_unique(self._peer.replica)
            for volume in self._volumes:
                problem = await trio.to_thread.run_sync(volume.find_problem, abandon_on_cancel=True)
                if problem != self._problems.get(volume):
                    if problem:
                        log.warning("a volume is not offered", name=volume.name, reason=problem, remedy=_REMEDY)
                    self._problems[volume] = problem
                    self.changes.notify(None)
            await trio.sleep(CHECK_INTERVAL_S)

    def find_unlisted(self, run_id: RunId, users: Sequence[str]) -> str:
        """Implements `FindUnlisted`. A submitter can name any repository, so only a fetched run counts as one's."""
        run = self._node.runs.get(run_id)
        if run is None:
            return "an unknown run"
        repositories = self._node.coterie.repositories
        provenance = repositories.get_provenance(run)
        if provenance is not None and provenance.is_fetched:
            repository = repositories.get(provenance.repository_id)
            if repository is None:
                return "a removed repository"
            if repository.is_shared:  # a watched clone has whichever name and commits its machine gives it
                is_listed = any("/" in user and fnmatchcase(repository.bound_name, user) for user in users)
                return "" if is_listed else f"the repository {repository.bound_name}"
        self._machines.resolve_unique(self._peer.replica)
        unlisted = self._list_machines_behind(run) - set(map(self._machines.get_peer, users))
        return f"the machine {self._node.members.get_name(PeerId(min(unlisted)))}" if unlisted else ""

    def list_machines(self, run_id: RunId) -> set[str]:
        run = self._node.runs.get(run_id)
        return set() if run is None else self._list_machines_behind(run)

    def _list_machines_behind(self, run: Run) -> set[str]:
        """Return those that chose its files or asked for it. A poller that starts a schedule does neither."""
        runs = self._node.runs
        machines = set(list_non_pollers(run, self._node))
        for attempt in iter_attempts(run, self._node):
            machines.add(runs.get_owners(attempt)[-1])
            machines.update(initiator for initiator in runs.list_initiators(attempt) if isinstance(initiator, str))
        return machines
