"""The events of a repository, and those among them that follow from its branches and tags alone.

Source: docs.github.com, "Events that trigger workflows".
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Final

from coterie.forge.events.pushes import BRANCH, Push, read_commit
from coterie.forge.repositories.git import GitRepository
from coterie.forge.repositories.names import shorten_name
from coterie_protocols.clock.people import UNKNOWN_USER
from coterie_protocols.formats.commit_ids import COMMIT_ID
from coterie_protocols.workflow.events.trigger_filters import get_string_at
from coterie_protocols.workflow.model import Json
from coterie_protocols.workflow.planning.static_contexts import parse_ref_metadata

_MERGE_QUEUE_BRANCH: Final = re.compile(rf"refs/heads/gh-readonly-queue/(?P<base>.+)/pr-\d+-(?P<base_sha>{COMMIT_ID})")


@dataclass(frozen=True, slots=True)
class RepositoryEvent:
    """An event that starts the workflows in `commit`.

    `subject` distinguishes it from other events with the same name, and is the same for every member that sees it.
    `changed` is None if the changed paths are unknown. `is_fork` means that `commit` contains a fork's code.
    `requester` is the member that asked for the event. `title` is the commit's subject, if the payload has no title.
    `has_unconfirmed_actor` means that the actor is an author, and someone else may have caused the event or commit.
    """

    name: str
    subject: str
    ref: str
    commit: str
    actor: str
    payload: Mapping[str, Json]
    changed: tuple[str, ...] | None = None
    pull_request: int = 0
    is_fork: bool = False
    inputs: Mapping[str, str] = field(default_factory=dict[str, str])
    requester: str = ""
    title: str = ""
    actor_id: str = ""
    has_unconfirmed_actor: bool = False
    upstream_people: tuple[str, ...] = ()

    def caused_by(self, account: Json) -> "RepositoryEvent":
        """Return the event with a forge's account as its actor, or with UNKNOWN_USER if the forge named none."""
        login = get_string_at({"account": account}, "account", "login")
        return replace(self, actor=login or UNKNOWN_USER, actor_id=get_account_id(account))


def get_account_id(account: Json) -> str:
    return str(account.get("id") or "") if isinstance(account, dict) else ""


async def build_push_events(
    git: GitRepository, push: Push, *, is_new: bool, default_branch: str
) -> list[RepositoryEvent]:
    """Return the events of a push, without an actor. `is_new` means that it created the ref. May raise GitReadError."""
    payloads: dict[str, Mapping[str, Json]] = {}
    if is_new:
        payloads["create"] = {**_describe_ref(push.ref), "master_branch": default_branch}
    payloads["push"] = push.payload
    if queue := _MERGE_QUEUE_BRANCH.fullmatch(push.ref):
        group: dict[str, Json] = {
            "head_sha": push.after,
            "head_ref": push.ref,
            "base_sha": queue["base_sha"],
            "base_ref": BRANCH + queue["base"],
            "head_commit": await read_commit(git, push.after),
        }
        payloads["merge_group"] = {"action": "checks_requested", "merge_group": group}
    subject = f"{shorten_name(push.ref)}/{push.after}"
    return [
        RepositoryEvent(name, subject, push.ref, push.after, "", payload, push.changed if name == "push" else None)
        for name, payload in payloads.items()
    ]


def build_delete_event(ref: str, before: str, default_ref: str, head: str) -> RepositoryEvent:
    """Return the event for a deleted ref, without an actor. It runs `head`, the head of the default branch."""
    return RepositoryEvent("delete", f"{shorten_name(ref)}/{before}", default_ref, head, "", _describe_ref(ref))


def _describe_ref(ref: str) -> dict[str, Json]:
    metadata = parse_ref_metadata(ref)
    return {"ref": metadata.ref_name, "ref_type": metadata.ref_type, "pusher_type": "user"}
