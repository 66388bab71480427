"""Reads the comments that are commands from a forge, and responds to them."""

import re
from collections.abc import Mapping
from contextlib import aclosing
from dataclasses import dataclass, field
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from typing import Any, Final

import structlog

from coterie.forge.client.api import GitHubApi
from coterie.forge.client.responses import ApiError, ApiResponse
from coterie.forge.client.write_budget import RESERVED_WRITES
from coterie.forge.command_syntax import Command, parse_command
from coterie.forge.permissions import parse_person
from coterie.forge.reporting.senders import COMMENT_MARKER
from coterie.node.interface import Node
from coterie_protocols.clock.people import ACCOUNT_NAME, Person

AGE_MS_MAX: Final = 3_600_000
"""The age at which a comment no longer acts. The record that it has acted is retained for much longer."""
OVERLAP_MS: Final = 60_000
"""How much of a remembered list is read again, because a replica of the forge may not have shown all of it."""
_SECOND_MS: Final = 1000

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class CommandComment:
    """`written_ms` is the end of the second in which it was written, by this machine's clock."""

    id: int
    number: int
    person: Person
    command: Command
    written_ms: int
    reserved_writes: int = RESERVED_WRITES
    """How many of the hour's writes the response must leave."""


@dataclass(slots=True)
class CommentReader:
    """Reads one repository's comments. It remembers a long list, so that a flood of comments is read only once."""

    _remembered: dict[int, CommandComment] = field(default_factory=dict[int, CommandComment])
    _resume_ms: int = 0
    """The forge's time before which all commands are remembered."""

    async def list_commands(self, api: GitHubApi, full_name: str, node: Node, since_ms: int) -> list[CommandComment]:
        """Return the unedited commands that people have written since a time, oldest first. May raise ApiError."""
        sent_ms, comments, dates = node.now().wall_ms, dict(self._remembered), list[int]()
        start_ms = max(self._resume_ms, (sent_ms // AGE_MS_MAX - 2) * AGE_MS_MAX)  # the clocks may differ
        start = datetime.fromtimestamp(start_ms // _SECOND_MS, UTC)
        path, params = f"/repos/{full_name}/issues/comments", {"since": f"{start:%Y-%m-%dT%H:%M:%SZ}"}
        async with aclosing(api.iter_pages(path, params, is_capped=False)) as pages:
            async for page in pages:
                with page.read() as documents:
                    skew_ms = _measure_skew(page, sent_ms, node.now().wall_ms)
                    dates += [sent_ms - skew_ms] if "date" in page.headers else []
                    for document in documents or ():
                        comments.pop(int(document["id"]), None)  # it may have been edited
                        if comment := _parse_comment(api, document, skew_ms):
                            comments[comment.id] = comment
        oldest_ms = max(since_ms, node.now().wall_ms - AGE_MS_MAX)
        current = {id_: comment for id_, comment in sorted(comments.items()) if comment.written_ms > oldest_ms}
        if len(dates) > 1:
            self._remembered, self._resume_ms = current, min(dates) - OVERLAP_MS
        else:
            self._remembered = {id_: comment for id_, comment in current.items() if id_ in self._remembered}
        return list(current.values())


def _measure_skew(response: ApiResponse, sent_ms: int, received_ms: int) -> int:
    """Return the least amount by which this machine's clock must be ahead of the forge's."""
    if "date" not in response.headers:
        return 0
    forge_ms = int(parsedate_to_datetime(response.headers["date"]).timestamp()) * _SECOND_MS
    return min(max(0, sent_ms - forge_ms - _SECOND_MS), received_ms - forge_ms)


def _parse_comment(api: GitHubApi, document: Mapping[str, Any], skew_ms: int) -> CommandComment | None:
    command, user = parse_command(document.get("body") or ""), document.get("user") or {}
    # Gitea's own accounts have negative IDs, and a comment that it has imported names the importer as its user.
    is_person = user.get("type") != "Bot" and user.get("id", 0) > 0 and re.fullmatch(ACCOUNT_NAME, user["login"])
    # Times are in whole seconds, so an edit within the second of the creation goes unnoticed.
    is_original = document["created_at"] == document["updated_at"] and not document.get("original_author")
    if command is None or not is_person or not is_original:
        return None
    number = int((document.get("pull_request_url") or document["issue_url"]).rpartition("/")[2])
    written_ms = (int(datetime.fromisoformat(document["created_at"]).timestamp()) + 1) * _SECOND_MS + skew_ms
    return CommandComment(int(document["id"]), number, parse_person(api.host, user), command, written_ms)


async def react(api: GitHubApi, full_name: str, comment: CommandComment, reaction: str) -> None:
    await _respond(api, comment, f"/repos/{full_name}/issues/comments/{comment.id}/reactions", {"content": reaction})


async def reply(api: GitHubApi, full_name: str, comment: CommandComment, reason: str) -> None:
    """Say why a command did nothing. The marker keeps the reply from being a command, and jobs from changing it."""
    text = f"@{comment.person.login} `/coterie {comment.command.verb}` did nothing: {reason}."
    body = {"body": f"{COMMENT_MARKER.format('reply')}\n{text}"}
    await _respond(api, comment, f"/repos/{full_name}/issues/{comment.number}/comments", body)


async def _respond(api: GitHubApi, comment: CommandComment, path: str, body: Mapping[str, str]) -> None:
    """Try only once, because the command is already recorded. Strangers must not use up the writes for statuses."""
    try:
        if api.writes_left > comment.reserved_writes:
            await api.send("POST", path, body)
    except ApiError as error:
        log.warning("cannot respond to a comment", reason=error.message, hint=error.hint)
