"""Keeps a job's commit messages from changing the issues of other repositories, and from reopening pull requests.

A forge applies keywords such as `Fixes owner/name#1` with the rights of the pusher, who is the credential's owner.
Only the default keywords are known. A refusal tells the job that the credential can see the named repository. A Gitea
repository that closes issues from any branch also applies the keywords of a person's commits when a job copies them.
"""

from functools import partial
from typing import Final

import regex
import trio

from coterie.features.relay.grant import RelayError
from coterie.features.relay.protection import fetch_optional
from coterie.forge.client.api import GitHubApi
from coterie.forge.events.pull_request_events import is_merged
from coterie.forge.repositories.forge_queries import fetch_pull_request

REPOSITORIES_MAX: Final = 100
_REFERENCE: Final = regex.compile(
    r"(?:close[sd]?|fix(?:e[sd])?|resolve[sd]?|reopen(?:s|ed)?)(?=\W)[\s:]*+\W{0,8}?(?:https?://\S{1,200}?/)?"
    r"([\w.-]{1,100}/[\w.-]{1,100})(?:[#!]|/(?:issues|pulls?)/)\d",
    regex.ASCII,
)
REOPENED_MAX: Final = 100
_REOPENED: Final = regex.compile(
    r"reopen(?:s|ed)?(?=\W)[\s:]*+\S{0,400}?(?:[#!]|/(?:issues|pulls?)/)0*+(\d{1,18})", regex.ASCII
)


async def reject_foreign_closing(api: GitHubApi, full_name: str, messages: str) -> None:
    """Raise RelayError if commit messages in `full_name` could change another repository, or ApiError on failure.

    Keywords that the forge would ignore are allowed, because a job may push the history of an upstream project.
    """
    # Gitea folds the case of all of Unicode, so that a long s counts as an s.
    found = await trio.to_thread.run_sync(lambda: _REFERENCE.findall(messages.casefold(), concurrent=True))
    names = {name for name in found if not {".", ".."} & set(name.split("/"))} - {full_name.lower()}
    if len(names) > REPOSITORIES_MAX:
        raise RelayError(f"a job's commit messages may close issues of at most {REPOSITORIES_MAX} repositories at once")
    for name in sorted(names):
        if not (response := await fetch_optional(api, full_name, partial(api.get, f"/repos/{name}"))):
            continue
        with response.read() as other:
            is_own, rights = other["full_name"].lower() == full_name.lower(), other.get("permissions") or {}
            is_unknown = api.host.dialect.hides_issue_rights
            may_close = is_unknown or other["private"] or rights.get("push") or rights.get("triage")
        if may_close and not is_own:
            raise RelayError(
                f"the job's token cannot close or reopen issues of {name}; remove the keyword from the commit message"
            )


async def reject_reopening(api: GitHubApi, full_name: str, messages: str) -> None:
    """Raise RelayError if commit messages could reopen a pull request, whose branch may have the job's code by then.

    GitHub has no such keyword. Raise ApiError on failure.
    """
    if not api.host.dialect.has_reopening_keywords:
        return
    found = await trio.to_thread.run_sync(lambda: _REOPENED.findall(messages.casefold(), concurrent=True))
    if len(numbers := set(map(int, found))) > REOPENED_MAX:
        raise RelayError(f"a job's commit messages may reopen at most {REOPENED_MAX} issues at once")
    for number in sorted(numbers):
        if (pull := await fetch_pull_request(api, full_name, number)) and not is_merged(pull):
            raise RelayError(f"a job's commit message cannot reopen pull request #{number}; reopen it through the API")
