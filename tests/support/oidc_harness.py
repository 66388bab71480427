"""Builds signers on real replicas, and plans the runs whose jobs ask them for tokens."""

import json
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory

import jwt

from coterie.actions.runner.jobs.job_runner import JobRunner
from coterie.actions.runner.jobs.runner_settings import RunnerSettings
from coterie.actions.runner.plans import RunPlanCache
from coterie.cluster.oidc_signers import build_key_notes
from coterie.cluster.requests import SubmitRequest
from coterie.cluster.runs.submission import plan_submission
from coterie.cluster.secrets.job_values import JobValueResolver
from coterie.cluster.secrets.run_values import RunValues
from coterie.cluster.secrets.shared_store import SharedStore
from coterie.features.oidc.claims import ClaimResolver
from coterie.features.oidc.keys import KeyFile
from coterie.features.oidc.read_barrier import ReadBarrier
from coterie.features.oidc.signer import Signer
from coterie.node.peer.peer import Peer
from coterie.node.ports.blobs import Blobs
from coterie.node.ports.network import MemberStreams
from coterie.node.transfer.blob_fetcher import BlobFetcher
from coterie.system.disk import write_file_durably
from coterie_protocols.clock.ops import Note, Submit
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.replica.replica import Replica
from coterie_protocols.scheduling.notes import OIDC_ISSUER_KEY, OIDC_TOPIC
from coterie_protocols.scheduling.repositories import INDEX_TOPIC, Repository, build_topic, repository_to_notes
from coterie_protocols.workflow.authority.environment_rules import Rules
from coterie_protocols.workflow.run_metadata import RunMetadata

ISSUER = "https://ci.example.org"
REPOSITORY = Repository("0a1b", "forge.test/acme/app", "added", "gitea", "acme/app", server_url="https://forge.test")
FETCHED = replace(REPOSITORY.build_provenance(), is_fetched=True)
MAIN = RunMetadata(
    repository="acme/app", ref="refs/heads/main", ref_type="branch", sha="a" * 40, server_url="https://forge.test"
).with_provenance(FETCHED)


@cache
def _generate_key_file() -> tuple[str, bytes]:
    with TemporaryDirectory() as directory:
        keys = KeyFile(Path(directory, "keys"))
        return keys.add_key(), keys.path.read_bytes()


def build_notes(signer: PeerId, repository: Repository = REPOSITORY) -> list[Note]:
    """Return the notes that record a repository, and make a member a signer with the key of `build_signer`."""
    return [
        Note(build_topic(repository.id), repository_to_notes(repository)),
        Note(INDEX_TOPIC, {repository.id: repository.name}),
        Note(OIDC_TOPIC, {OIDC_ISSUER_KEY: ISSUER, **build_key_notes(signer, {"active": _generate_key_file()[0]})}),
    ]


def build_signer(
    directory: Path,
    peer: Peer,
    key: SigningKey,
    blobs: Blobs,
    blob_fetcher: BlobFetcher,
    streams: MemberStreams,
    wall_ms: Callable[[], int],
) -> Signer:
    write_file_durably(directory / "keys", _generate_key_file()[1])
    values = JobValueResolver(SharedStore(peer.replica, key), peer.node)
    resolver = ClaimResolver(peer.replica, blobs, JobRunner(directory / "work", RunnerSettings()), values)
    barrier = ReadBarrier(peer.node, streams)
    return Signer(peer.node, KeyFile(directory / "keys"), barrier, resolver, RunPlanCache(blobs), blob_fetcher, wall_ms)


def plan_run(replica: Replica, blobs: Blobs, text: str, rules: Rules | None = None, **changes: object) -> Submit:
    """Plan a push to the default branch as a poller does. `changes` apply to the request."""
    request = replace(SubmitRequest(".github/workflows/ci.yml", text, "push", git=MAIN), **changes)
    return plan_submission(request, None, blobs, RunValues(rules=rules or {}), replica)


def read_claims(token: str) -> dict[str, object]:
    return jwt.decode(token, options={"verify_signature": False})


def is_signed_by(token: str, files: Mapping[str, str]) -> bool:
    """Return whether a key of the exported files has signed a token."""
    keys = {key["kid"]: key for key in json.loads(files[".well-known/jwks.json"])["keys"]}
    key = keys.get(jwt.get_unverified_header(token)["kid"])
    return key is not None and bool(jwt.PyJWS().decode(token, jwt.PyJWK(key), ["RS256"]))
