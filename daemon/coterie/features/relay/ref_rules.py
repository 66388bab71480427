"""The rules for the refs that a job may change, through git or the API."""

from collections.abc import AsyncGenerator, Container, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import httpx
import structlog

from coterie.features.relay.dependabot_rules import authorize_dependabot_ref
from coterie.features.relay.git.closing_keywords import reject_foreign_closing, reject_reopening
from coterie.features.relay.git.git_protocol import RefUpdate
from coterie.features.relay.git.push_checks import Quarantine, open_quarantine
from coterie.features.relay.git.ref_names import BRANCH, TAG, is_valid_ref
from coterie.features.relay.grant import Grant, RelayError
from coterie.features.relay.protection import find_auto_merge, is_branch_protected, is_tag_protected
from coterie.forge.client.api import GitHubApi
from coterie.forge.credentials.tokens import build_git_authorization
from coterie.source.git.anonymous import build_authorization_environment
from coterie.source.git.git_command import GitFailed
from coterie_protocols.errors import UserError

WORKFLOWS_DENIED: Final = "the job's token cannot change workflow files"
_WRITABLE: Final = (BRANCH, TAG, "refs/notes/")
_SHADOWING: Final = (f"{BRANCH}refs/", f"{TAG}refs/")
"""Git matches these when anyone pushes to the full name that they contain, as Gitea does for a fork's pull request."""

log = structlog.get_logger(__name__)


def require_writable_ref(ref: str) -> None:
    if not ref.startswith(_WRITABLE) or not is_valid_ref(ref):
        raise RelayError("the job's token can change only branches, tags and notes")


@dataclass(frozen=True, slots=True)
class RefRules:
    """Checks one job's changes. Temporary files go in `staging_dir`. Methods raise RelayError to deny a change."""

    grant: Grant
    http: httpx.AsyncClient
    staging_dir: Path

    @property
    def git_authorization(self) -> str:
        """The Authorization header for git requests to the forge."""
        return build_git_authorization(self.grant.host, self.grant.credential) if self.grant.host else ""

    @property
    def api_authorization(self) -> str:
        """The Authorization header for API requests to the forge."""
        host, credential = self.grant.host, self.grant.credential
        return f"{host.dialect.authorization_scheme} {credential.value}" if host and credential else ""

    @asynccontextmanager
    async def open_copy(self) -> AsyncGenerator[Quarantine]:
        """Yield an up-to-date temporary copy of the repository. Raise GitFailed on failure."""
        grant = self.grant
        source = grant.git_dir if grant.git_dir.exists() else None
        async with open_quarantine(self.staging_dir, source) as copy:
            if not grant.url.startswith("/"):
                await self.fetch(copy, *(f"+{prefix}*:{prefix}*" for prefix in _WRITABLE))
            await copy.run_git("symbolic-ref", "HEAD", BRANCH + (grant.repository.default_branch or "main"))
            yield copy

    async def fetch(self, copy: Quarantine, *refspecs: str) -> None:
        """Fetch from the repository's server into a copy. Raise GitFailed on failure."""
        options = ("--quiet", "--prune", "--no-tags", "--no-auto-gc", "--update-head-ok")
        env = build_authorization_environment(self.git_authorization)
        await copy.run_git("fetch", *options, "--", self.grant.url, *refspecs, env=env)

    async def authorize(self, updates: Sequence[RefUpdate], copy: Quarantine) -> list[RefUpdate]:
        """Check updates whose objects are in `copy`, record them as the job's, and return those that were recorded.

        Raise GitFailed on failure.
        """
        changes = list[RefUpdate]()
        for claimed, update in zip(updates, await self.check(updates, copy), strict=True):
            # The record of an update that changes nothing would replace that of the push which moved the ref there.
            if update.old != update.new:
                changes.append(update)
            elif claimed.old != await copy.read_ref(update.ref):  # it would take effect, unrecorded, if the ref moved
                raise RelayError(f"{update.ref} has changed in the meantime; fetch it and try again")
        if any(update.new for update in changes):
            await self.grant.require_no_loop()
        for update in changes:
            await self.grant.record_push(update)
        return changes

    async def withdraw(self, rejected: Sequence[RefUpdate]) -> None:
        """Withdraw the records of updates that the server has rejected. After a failure, they expire instead.

        A record stays if its ref has the update, which may have lost to the identical one of another job.
        """
        try:
            if rejected and not self.grant.is_supplied:  # the relay has no credential of its own for that server
                async with self.open_copy() as copy:
                    rejected = [update for update in rejected if not await copy.has_update(update)]
            for update in rejected:
                await self.grant.withdraw_push(update)
        except (GitFailed, UserError, OSError) as error:  # the job must still get the server's answer
            log.warning("cannot withdraw the record of a rejected push", reason=str(error))

    async def check(self, updates: Sequence[RefUpdate], copy: Quarantine) -> list[RefUpdate]:
        """Check updates whose objects are in `copy`, and return them peeled. Raise GitFailed on failure."""
        default_ref = BRANCH + self.grant.repository.default_branch
        peeled = [await copy.peel(update) for update in updates]
        for update in peeled:
            await self.require_unprotected(update, await copy.classify(update))
            if update.ref == default_ref and not update.new:
                raise RelayError("the job's token cannot delete the default branch")
            if update.new and await copy.changes_workflows(update, default_ref):
                raise RelayError(WORKFLOWS_DENIED)
            if update.new:
                await self.check_messages(await copy.read_new_messages(update, update.ref == default_ref))
        return peeled

    async def check_messages(self, messages: str) -> None:
        """Deny commit messages that would act on another repository, or start a pull request's workflows."""
        if self.grant.host is not None:
            await reject_foreign_closing(self.create_api(), self.grant.repository.full_name, messages)
            await reject_reopening(self.create_api(), self.grant.repository.full_name, messages)

    async def require_unprotected(self, update: RefUpdate, kinds: Container[str] = ()) -> None:
        """Deny a change to a protected branch or tag, even if the relay's credential would be allowed to make it.

        `kinds` is the result of `Quarantine.classify`, and empty for one ordinary commit.
        """
        require_writable_ref(update.ref)
        if update.new and update.ref.startswith(_SHADOWING):
            raise RelayError(
                "the job's token cannot push a branch or tag whose name starts with refs/, because it could receive "
                "the pushes to another ref; choose another name"
            )
        authorize_dependabot_ref(self.grant, update.ref)
        if self.grant.host is None:
            return
        if self.grant.host.dialect.misreads_whitespace_in_refs and any(map(str.isspace, update.ref)):
            raise RelayError(
                f"the job's token cannot change {update.ref!r}, because some versions of Gitea and Forgejo read a name "
                "with whitespace as another one, or skip its protection rules; choose another name"
            )
        api, repository, name = self.create_api(), self.grant.repository.full_name, update.ref.split("/", 2)[2]
        if update.ref.startswith(BRANCH) and await is_branch_protected(api, repository, name, kinds):
            raise RelayError(f"the job's token cannot change the protected branch {name}")
        if update.ref.startswith(BRANCH) and update.new:
            if number := await find_auto_merge(api, repository, name):
                raise RelayError(
                    f"the job's token cannot change {name}, because pull request #{number} is set to merge "
                    "automatically, and would take the job's commits with it; cancel the auto-merge first"
                )
        elif update.ref.startswith(TAG) and await is_tag_protected(api, repository, update):
            raise RelayError(f"the job's token cannot change the protected tag {name}")

    def create_api(self) -> GitHubApi:
        assert self.grant.host is not None
        return GitHubApi(self.grant.host, self.grant.credential, self.http)
