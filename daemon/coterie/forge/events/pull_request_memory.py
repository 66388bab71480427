"""What a poller remembers about a repository's pull requests, so that the unchanged ones cost no requests."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from math import inf
from typing import Final, NamedTuple

import trio

from coterie.forge.client.api import GitHubApi
from coterie.forge.events.activities import Activity, State, describe_pull_request
from coterie.forge.repositories.forge_queries import (
    OVERLAP_S,
    RECENT_ITEMS,
    Document,
    list_pull_requests,
    list_updated_pull_requests,
    parse_time,
)
from coterie_protocols.clock.ops import RunId

WHOLE_LIST_INTERVAL_S: Final = 600.0
"""How long only the updated pull requests are read. A deleted one is not among them."""


class HeldPullRequest(NamedTuple):
    """An open pull request whose `activities` wait for the approval `request`, or else conflict with `base`."""

    document: Document
    activities: Sequence[Activity]
    base: str
    notice: str
    request: RunId | None = None


@dataclass(slots=True)
class PullRequestMemory:
    held: dict[int, HeldPullRequest] = field(default_factory=dict[int, HeldPullRequest])
    _open: dict[int, State] = field(default_factory=dict[int, State])
    """The state of each open pull request when it was last listed."""
    _since: float = -inf
    _whole_at: float = -inf

    async def read(
        self, api: GitHubApi, full_name: str, states: Mapping[int, State], is_new: Callable[[Document], bool]
    ) -> tuple[dict[int, Document], set[int]] | None:
        """Return the pull requests that may differ from their recorded `states`, and those that the forge has omitted.

        Return None after a 404. Raise ApiError on any other failure.
        """
        now, items = trio.current_time(), None
        differing = {number for number in (*states, *self._open) if states.get(number) != self._open.get(number)}
        if len(self._open) > RECENT_ITEMS and differing <= self.held.keys() and now < self._whole_at:
            items = await list_updated_pull_requests(api, full_name, self._since)
        is_whole = not items
        if not items and (items := await list_pull_requests(api, full_name, is_new, states)) is None:
            return None
        listed = {int(item["number"]): item for item in items}
        known = ({} if is_whole else self._open) | {key: describe_pull_request(item) for key, item in listed.items()}
        self._open = {number: state for number, state in known.items() if state}
        self._since = parse_time(items[0]["updated_at"]) - OVERLAP_S if len(self._open) > RECENT_ITEMS else -inf
        self.held = {
            number: item._replace(document=listed.get(number, item.document))
            for number, item in self.held.items()
            if self._open.get(number) == describe_pull_request(item.document)
        }
        if is_whole:
            self._whole_at = now + WHOLE_LIST_INTERVAL_S
            return listed, states.keys() - listed.keys()
        return {number: item.document for number, item in self.held.items()} | listed, set()
