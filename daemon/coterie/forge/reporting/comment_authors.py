"""Recognizes Coterie's own comments by their author, because anyone can copy a marker."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from coterie.forge.client.api import GitHubApi
from coterie.forge.client.responses import ApiError, is_denied


@dataclass(frozen=True, slots=True)
class Comment:
    id: int
    body: str
    login: str
    is_bot: bool

    def is_by(self, login: str) -> bool:
        """Return whether the account from `fetch_login` wrote it. An App has no login, so any bot's comment counts."""
        return self.login == login or (not login and self.is_bot)


def parse_comment(comment: Mapping[str, Any]) -> Comment:
    user: Mapping[str, Any] = comment.get("user") or {}
    return Comment(int(comment["id"]), str(comment.get("body", "")), user.get("login", "?"), user.get("type") == "Bot")


async def fetch_login(api: GitHubApi) -> str:
    """Return the name of the token's account, or an empty string if the token may not ask, as with a GitHub App."""
    try:
        with (await api.get("/user")).read() as user:
            return str(user["login"])
    except ApiError as error:
        if not is_denied(error):
            raise
        return ""
