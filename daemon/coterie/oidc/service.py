"""Makes this machine a signer, rotates its keys, and builds the documents that verifiers read."""

import json
import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final, Literal

import trio

from coterie.cluster.oidc_signers import (
    KeyState,
    build_key_notes,
    get_issuer,
    list_signers,
    read_keys,
)
from coterie.oidc.claims import CLAIM_NAMES, can_have_tokens, format_subject
from coterie.oidc.keys import ALGORITHM, KeyFile, build_public_pem, build_web_key, get_key_id
from coterie.oidc.signer import CLOCK_SKEW_S, TOKEN_S
from coterie.peer.peer import Peer
from coterie_protocols.errors import LOST_ADMIN_HINT, NotAllowed, UserError
from coterie_protocols.identity import PeerId
from coterie_protocols.scheduling.notes import OIDC_ISSUER_KEY, OIDC_TOPIC
from coterie_protocols.scheduling.repositories import NOTE_CHARS_MAX

KEY_FILE: Final = "oidc-keys.json"
"""The key file is at the top of the data directory, so that every backup includes it."""
_KEY_SET_PATH: Final = ".well-known/jwks.json"
_ISSUER: Final = re.compile(r"https://[A-Za-z0-9][\w.-]*(:\d+)?(/[\w.~%-]+)*", re.ASCII)


@dataclass(frozen=True, slots=True)
class SigningKeyView:
    """A public key. `signer` is the name of the member that has the private key, and `id` is its `kid`."""

    signer: str
    online: bool
    id: str
    state: KeyState


@dataclass(frozen=True, slots=True)
class OidcView:
    """The issuer and its keys. `subjects` has the start of the `sub` claim by repository.

    `files` has the public documents by their paths below the issuer's URL. `problem` says why this machine cannot sign
    although it is a signer.
    """

    issuer: str
    keys: tuple[SigningKeyView, ...]
    subjects: Mapping[str, str]
    files: Mapping[str, str]
    problem: str
    schema: Literal["coterie.oidc/1"] = "coterie.oidc/1"


@dataclass(frozen=True, slots=True)
class OidcService:
    """The operations behind `coterie oidc`. They raise UserError. `wall_ms` returns Unix milliseconds."""

    peer: Peer
    keys: KeyFile
    wall_ms: Callable[[], int]
    _lock: trio.Lock = field(default_factory=trio.Lock)

    def describe(self) -> OidcView:
        replica, published = self.peer.replica, list(self._iter_published())
        members, issuer = replica.members, get_issuer(replica)
        repositories = filter(can_have_tokens, replica.coterie.repositories)
        return OidcView(
            issuer=issuer,
            keys=tuple(
                SigningKeyView(members.get_name(signer), members.is_online(signer), get_key_id(modulus), state)
                for signer, state, modulus in published
            ),
            subjects={repository.name: format_subject(repository) for repository in repositories},
            files=_build_files(issuer, [modulus for _, _, modulus in published]) if issuer else {},
            problem=self._find_problem(),
        )

    async def enable(self, issuer: str) -> OidcView:
        """Make this machine a signer, keeping the keys that it has. An empty `issuer` keeps the coterie's."""
        self._require_admin()
        issuer = issuer.removesuffix("/") or get_issuer(self.peer.replica)
        if not _ISSUER.fullmatch(issuer) or len(issuer) > NOTE_CHARS_MAX:
            raise UserError(
                f"the issuer must be an https:// URL of at most {NOTE_CHARS_MAX} characters, without a query",
                "example: coterie oidc --enable --issuer https://ci.example.org --export DIR",
            )
        async with self._lock:
            await self.peer.write_notes(OIDC_TOPIC, {OIDC_ISSUER_KEY: issuer})
            own, usable = self._read_own(), self.keys.read()
            if not all(own.get(state) in usable for state in ("active", "next")):
                for state in ("active", "next"):
                    own[state] = own[state] if own.get(state) in usable else await self._add_key()
                await self._publish(own)
        return self.describe()

    async def rotate(self) -> OidcView:
        """Sign with the key that verifiers already know as the next one, and publish another."""
        self._require_admin()
        async with self._lock:
            own = self._read_own()
            if own.get("next") not in self.keys.read():
                raise UserError("this machine has no key to rotate to", "run this on a signer; see: coterie oidc")
            await self._publish({"retired": own["active"], "active": own["next"], "next": await self._add_key()})
        return self.describe()

    async def disable(self) -> OidcView:
        """Delete this machine's private keys, and withdraw the public ones."""
        async with self._lock:
            self.keys.delete()
            if self.peer.replica.me in list_signers(self.peer.replica):
                await self.peer.write_notes(OIDC_TOPIC, build_key_notes(self.peer.replica.me, {}))
        return self.describe()

    async def _add_key(self) -> str:
        return await trio.to_thread.run_sync(self.keys.add_key)

    async def _publish(self, moduli: dict[KeyState, str]) -> None:
        """Replace the public keys in one op. The file has both the old and the new keys until then."""
        await self.peer.write_notes(OIDC_TOPIC, build_key_notes(self.peer.replica.me, moduli))
        self.keys.keep_only((moduli["active"], moduli["next"]))

    def _read_own(self) -> dict[KeyState, str]:
        return {state: modulus for signer, state, modulus in self._iter_published() if signer == self.peer.replica.me}

    def _iter_published(self) -> Iterator[tuple[PeerId, KeyState, str]]:
        expired_before_ms = self.wall_ms() - 1000 * (TOKEN_S + CLOCK_SKEW_S)
        for signer in list_signers(self.peer.replica):
            for state, key in read_keys(self.peer.replica, signer).items():
                if state != "retired" or key.since_ms > expired_before_ms:
                    yield signer, state, key.modulus

    def _find_problem(self) -> str:
        needed = {modulus for state, modulus in self._read_own().items() if state != "retired"}
        try:
            is_complete = needed <= self.keys.read().keys()
        except UserError as error:
            return f"{error.message}; {error.hint}"
        return "" if is_complete else "this machine has lost a key; run: coterie oidc --enable --export DIR"

    def _require_admin(self) -> None:
        if not self.peer.replica.local.may("admin"):
            raise NotAllowed(
                "only an admin's machine can sign tokens", f"run the command on an admin's machine; {LOST_ADMIN_HINT}"
            )


def _build_files(issuer: str, moduli: list[str]) -> dict[str, str]:
    try:
        pems = list(map(build_public_pem, moduli))
    except ValueError:
        raise UserError("a signer has published an invalid key", "run `coterie oidc --disable` on it") from None
    documents = {
        ".well-known/openid-configuration": {
            "issuer": issuer,
            "jwks_uri": f"{issuer}/{_KEY_SET_PATH}",
            "response_types_supported": ["id_token"],
            "subject_types_supported": ["public"],
            "id_token_signing_alg_values_supported": [ALGORITHM],
            "scopes_supported": ["openid"],
            "claims_supported": sorted(CLAIM_NAMES),
        },
        _KEY_SET_PATH: {"keys": list(map(build_web_key, moduli))},
        "vault.json": {"bound_issuer": issuer, "jwt_supported_algs": [ALGORITHM], "jwt_validation_pubkeys": pems},
    }
    return {path: json.dumps(document, indent=2) + "\n" for path, document in documents.items()}
