"""Run links: unguessable URLs that let someone without a daemon read one run.

A link carries a member's signature of the run's ID, so any member can issue one, any member can verify it, and nothing
has to be stored. The signature also covers two notes in the clock, one for the run and one for all runs. Changing
either note revokes the links on all machines. Any submitter may mark a run's links as revoked, but only an admin may
write another value.
"""

import json
import re
import secrets
from base64 import b32decode, b32encode
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final, Literal
from urllib.parse import urlencode

import structlog

from coterie.cluster.views import RunView
from coterie.formats.short_names import matches_tail
from coterie.node.interface import Node
from coterie_protocols.errors import LOST_ADMIN_HINT, BadMessage, NotAllowed, NotFound, UserError
from coterie_protocols.identity import PeerId, SigningKey, verify_untrusted
from coterie_protocols.names import RunId
from coterie_protocols.scheduling.notes import ALL_RUNS, LINK_GENERATIONS_TOPIC, LINK_REVOKED, LINK_URLS_TOPIC

_PUBLISHED_URL: Final = re.compile(r"https?://[^\s<>\x00-\x1f\x7f]+", re.IGNORECASE)
"""Other members write the note, and its text ends up in Markdown, statuses and terminals."""
_ISSUER_CHARS: Final = 6
_SIGNATURE_CONTEXT: Final = "coterie run link"

log = structlog.get_logger(__name__)


def sign_token(key: SigningKey, message: bytes) -> str:
    """Return an alphanumeric token that names its signer."""
    return key.peer_id[-_ISSUER_CHARS:] + b32encode(key.sign(message)).decode().rstrip("=").lower()


def verify_token(signers: Iterable[PeerId], message: bytes, token: str) -> bool:
    """Return whether one of `signers` made the token for this message."""
    issuer, encoded = token[:_ISSUER_CHARS], token[_ISSUER_CHARS:]
    if (signer := next((peer for peer in signers if peer[-_ISSUER_CHARS:] == issuer), None)) is None:
        return False
    try:
        verify_untrusted(signer, message, b32decode(encoded.upper() + "=" * (-len(encoded) % 8)))
    except (BadMessage, ValueError):
        return False
    return True


def name_badge(repository_id: str, branch: str) -> str:
    """Return what a badge's link signs in place of a run's ID."""
    return f"badge/{repository_id}/{branch}"


@dataclass(frozen=True, slots=True)
class RunLinkView:
    """The link to a run. `url` is empty after a revocation, and `run` is `*` if all links were revoked.

    For a status badge, `run` is empty.
    """

    run: str
    url: str
    schema: Literal["coterie.run-link/1"] = "coterie.run-link/1"


@dataclass(slots=True)
class RunLinks:
    """Issues and verifies run links. `own_url` is the URL under which this machine serves them, if it does."""

    node: Node
    key: SigningKey
    own_url: str = ""

    def get_base_url(self) -> str:
        """Return this machine's URL, else another member's, preferably an admin's, else an empty string."""
        node = self.node
        notes = node.coterie.get_notes(LINK_URLS_TOPIC)
        members = sorted(node.members, key=lambda peer: (not node.members.may(peer, "admin"), peer))
        published = (notes[peer].text for peer in members if peer in notes and peer != node.me)
        return self.own_url or next(filter(_PUBLISHED_URL.fullmatch, published), "")

    def get_url(self, run: str) -> str:
        """Return the link to a run, or an empty string if no URL is configured or the link was revoked."""
        base_url, message = self.get_base_url(), self._build_message(run)
        if not base_url or message is None:
            return ""
        return f"{base_url}/runs/{run}/{sign_token(self.key, message)}"

    def issue_badge(self, name: str, branch: str) -> RunLinkView:
        """Return the link to the status badge of a branch, by default the default branch. May raise UserError."""
        repositories = [item for item in self.node.coterie.repositories if matches_tail(name, item.name)]
        matches = [item for item in repositories if item.name == name] or repositories
        if len(matches) != 1:
            raise NotFound(f"{len(matches)} repositories match {name!r}", "see: coterie repository list")
        id_, branch = matches[0].id, branch or matches[0].default_branch
        if (message := self._build_message(name_badge(id_, branch))) is None:
            raise NotAllowed("the link to this badge has been revoked")
        query = urlencode({"branch": branch})
        return RunLinkView("", f"{self._require_base_url()}/badges/{id_}/{sign_token(self.key, message)}.svg?{query}")

    def _require_base_url(self) -> str:
        if not (base_url := self.get_base_url()):
            raise UserError(
                "no machine serves run links",
                "set `run_links.url` on a machine, or for all servers with `coterie config set --shared`",
            )
        return base_url

    def verify(self, run: str, token: str) -> bool:
        """Return whether a current member issued `token` for the run, and nobody has revoked it."""
        message = self._build_message(run)
        return message is not None and verify_token(self.node.members, message, token)

    def list_withheld_jobs(self, view: RunView) -> set[str]:
        """Return the jobs that reuse the output of an earlier run whose links have ever been revoked."""
        runs, notes = self.node.runs, self.node.coterie.get_notes(LINK_GENERATIONS_TOPIC)
        run, revoked_all_ms = runs.get(RunId(view.run)), notes[ALL_RUNS].time_ms if ALL_RUNS in notes else -1
        sources = {job.id: runs.get(RunId(job.kept_from)) for job in view.jobs if job.kept_from}
        origins = {job: (source.id, source.origin) for job, source in sources.items() if source}
        withheld = {
            job for job, (id_, at) in origins.items() if id_ in notes or not at or at.submitted_ms <= revoked_all_ms
        }
        is_revoked = False
        while run is not None and run.origin is not None and run.origin.rerun is not None:
            earlier_id = run.origin.rerun.run
            run = runs.get(earlier_id)
            is_revoked = is_revoked or earlier_id in notes
            if run is None or run.origin is None:  # it has been pruned, so it is unknown which jobs it ran
                return {job.id for job in view.jobs} if is_revoked else withheld
            if is_revoked or run.origin.submitted_ms <= revoked_all_ms:
                withheld |= {job.id for job in view.jobs if job.kept_from == earlier_id}
        return withheld

    def _build_message(self, run: str) -> bytes | None:
        """Return the signed message of a run's links, or None if they are revoked."""
        coterie = self.node.coterie
        notes = coterie.get_notes(LINK_GENERATIONS_TOPIC)
        generations = [notes[key].text if key in notes else "" for key in (ALL_RUNS, run)]
        return (
            None
            if LINK_REVOKED in generations
            else json.dumps([_SIGNATURE_CONTEXT, coterie.id, run, *generations]).encode()
        )

    async def issue(self, run: str) -> RunLinkView:
        """Return the link to a run. After a revocation, create a new link. May raise UserError."""
        self._require_base_url()
        if self._build_message(run) is None:
            await self._start_generation(run, "issue a new link after a revocation")
        return RunLinkView(run, self.get_url(run))

    async def revoke(self, run: str) -> RunLinkView:
        """Revoke the links to a run, or for ALL_RUNS all links that have been issued. May raise UserError."""
        if run == ALL_RUNS:
            await self._start_generation(run, "revoke all run links")
        else:
            await self.node.write_notes(LINK_GENERATIONS_TOPIC, {run: LINK_REVOKED})
        return RunLinkView(run, "")

    async def _start_generation(self, key: str, purpose: str) -> None:
        if not self.node.local.may("admin"):
            raise NotAllowed(
                f"only an admin can {purpose}", f"run the command on an admin's machine; {LOST_ADMIN_HINT}"
            )
        await self.node.write_notes(LINK_GENERATIONS_TOPIC, {key: secrets.token_hex(8)})

    async def publish_url(self) -> None:
        """Record this machine's URL, or that it no longer has one, so that other members issue working links."""
        me = self.node.me
        published = self.node.coterie.get_notes(LINK_URLS_TOPIC).get(me)
        if (published.text if published else "") == self.own_url:
            return
        try:
            if not self.node.coterie.repositories.is_poller(me):
                raise NotAllowed("it needs the `submit` role, and also `work` or `admin`")
            await self.node.write_notes(LINK_URLS_TOPIC, {me: self.own_url})
        except UserError as error:
            log.warning("cannot publish the URL for run links to the other members", reason=error.message)
