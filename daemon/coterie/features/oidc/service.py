"""Makes this machine a signer, rotates its keys, and builds the documents that verifiers read."""

import json
import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final, Literal

import trio

from coterie.cluster.oidc_signers import (
    KEY_SLOTS,
    RETIRED_KEYS_MAX,
    RETIRED_SLOTS,
    KeyState,
    build_key_notes,
    get_issuer,
    list_signers,
    read_keys,
)
from coterie.features.oidc.claims import CLAIM_NAMES, can_have_tokens, format_subject
from coterie.features.oidc.keys import ALGORITHM, KeyFile, build_public_pem, build_web_key, get_key_id
from coterie.features.oidc.read_barrier import ReadBarrier
from coterie.features.oidc.signer import CLOCK_SKEW_S, TOKEN_S
from coterie.node.interface import Node
from coterie_protocols.errors import LOST_ADMIN_HINT, NotAllowed, TryLater, UserError
from coterie_protocols.identity import PeerId
from coterie_protocols.scheduling.notes import OIDC_ISSUER_KEY, OIDC_TOPIC
from coterie_protocols.scheduling.repositories import NOTE_CHARS_MAX

KEY_FILE: Final = "oidc-keys.json"
"""The key file is at the top of the data directory, so that every backup includes it."""
_KEY_SET_PATH: Final = ".well-known/jwks.json"
_RETIRED_S: Final = TOKEN_S + CLOCK_SKEW_S
_GOOGLE_KEYS_MAX: Final = 8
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
    although it is a signer, and `warnings` why a cloud would reject the files.
    """

    issuer: str
    keys: tuple[SigningKeyView, ...]
    subjects: Mapping[str, str]
    files: Mapping[str, str]
    problem: str
    warnings: tuple[str, ...] = ()
    schema: Literal["coterie.oidc/1"] = "coterie.oidc/1"


@dataclass(frozen=True, slots=True)
class OidcService:
    """The operations behind `coterie oidc`. They raise UserError. `wall_ms` returns Unix milliseconds."""

    node: Node
    keys: KeyFile
    barrier: ReadBarrier
    wall_ms: Callable[[], int]
    _lock: trio.Lock = field(default_factory=trio.Lock)

    def describe(self) -> OidcView:
        node, published = self.node, list(self._iter_published())
        members, issuer = node.members, get_issuer(node)
        repositories = filter(can_have_tokens, node.coterie.repositories)
        return OidcView(
            issuer=issuer,
            keys=tuple(
                SigningKeyView(
                    members.get_name(signer), members.is_online(signer), get_key_id(modulus), KEY_SLOTS[slot]
                )
                for signer, slot, modulus in published
            ),
            subjects={repository.name: format_subject(repository) for repository in repositories},
            files=_build_files(issuer, [modulus for _, _, modulus in published]) if issuer else {},
            problem=self._find_problem(),
            warnings=tuple(_iter_warnings(issuer, len(published))),
        )

    async def export(self) -> OidcView:
        """Like `describe`, but without any key whose withdrawal a quorum has stored."""
        await self._catch_up("nothing was exported")
        return self.describe()

    async def enable(self, issuer: str) -> OidcView:
        """Make this machine a signer, keeping the keys that it has. An empty `issuer` keeps the coterie's."""
        await self._catch_up("no key was changed")
        self._require_admin()
        issuer = issuer.removesuffix("/") or get_issuer(self.node)
        if not _ISSUER.fullmatch(issuer) or len(issuer) > NOTE_CHARS_MAX:
            raise UserError(
                f"the issuer must be an https:// URL of at most {NOTE_CHARS_MAX} characters, without a query",
                "example: coterie oidc --enable --issuer https://ci.example.org --export DIR",
            )
        async with self._lock:
            await self.node.write_notes(OIDC_TOPIC, {OIDC_ISSUER_KEY: issuer})
            own, usable = self._read_own(), self.keys.read()
            if lost := [slot for slot in ("active", "next") if own.get(slot) not in usable]:
                retired = _retire_active(own) if own and "active" in lost else {}
                await self._publish(own, retired | {slot: await self._add_key() for slot in lost})
        return self.describe()

    async def rotate(self) -> OidcView:
        """Sign with the key that verifiers already know as the next one, and publish another."""
        await self._catch_up("no key was changed")
        self._require_admin()
        async with self._lock:
            own = self._read_own()
            if "next" not in own:
                raise UserError("this machine is not a signer", "run this on a signer; see: coterie oidc")
            self._require_keys()
            await self._publish(own, _retire_active(own) | {"active": own["next"], "next": await self._add_key()})
        return self.describe()

    async def disable(self) -> OidcView:
        """Delete this machine's private keys, and withdraw the public ones."""
        async with self._lock:
            self.keys.delete()
            await self._withdraw()  # the keys may have leaked, so this does not wait for a quorum
            await self._catch_up("the private keys were deleted, but other machines may still export the public ones")
            await self._withdraw()
        return self.describe()

    async def _catch_up(self, consequence: str) -> None:
        """Learn the current keys. A machine that was restored or offline may know some that have since leaked."""
        try:
            await self.barrier.wait()
        except TryLater as error:
            raise TryLater(
                f"{consequence}: this machine may be out of date, and {error.message}",
                f"repeat the command when a quorum is reachable; {error.hint}",
            ) from None

    async def _withdraw(self) -> None:
        node = self.node
        if node.me in list_signers(node):
            await self.node.write_notes(OIDC_TOPIC, build_key_notes(node.me, dict.fromkeys(KEY_SLOTS, "")))

    async def _add_key(self) -> str:
        return await trio.to_thread.run_sync(self.keys.add_key)

    async def _publish(self, own: dict[str, str], changes: dict[str, str]) -> None:
        """Change public keys in one op. The file has both the old and the new keys until then."""
        await self.node.write_notes(OIDC_TOPIC, build_key_notes(self.node.me, changes))
        moduli = own | changes
        self.keys.keep_only((moduli["active"], moduli["next"]))

    def _read_own(self) -> dict[str, str]:
        return {slot: modulus for signer, slot, modulus in self._iter_published() if signer == self.node.me}

    def _iter_published(self) -> Iterator[tuple[PeerId, str, str]]:
        """Yield the signer, slot and modulus of each key that verifiers need."""
        expired_before_ms = self.wall_ms() - 1000 * _RETIRED_S
        for signer in list_signers(self.node):
            for slot, key in read_keys(self.node, signer).items():
                if slot not in RETIRED_SLOTS or key.since_ms > expired_before_ms:
                    yield signer, slot, key.modulus

    def _find_problem(self) -> str:
        try:
            self._require_keys()
        except UserError as error:
            return f"{error.message}; {error.hint}"
        return ""

    def _require_keys(self) -> None:
        needed = {modulus for slot, modulus in self._read_own().items() if slot not in RETIRED_SLOTS}
        if not needed <= self.keys.read().keys():
            raise UserError("this machine has lost a key", "run: coterie oidc --enable --export DIR")

    def _require_admin(self) -> None:
        if not self.node.local.may("admin"):
            raise NotAllowed(
                "only an admin's machine can sign tokens", f"run the command on an admin's machine; {LOST_ADMIN_HINT}"
            )


def _iter_warnings(issuer: str, key_count: int) -> Iterator[str]:
    if key_count > _GOOGLE_KEYS_MAX:
        yield (
            f"there are {key_count} keys, but Google Cloud accepts an upload of at most {_GOOGLE_KEYS_MAX}; for it, "
            f"keep at most {_GOOGLE_KEYS_MAX // 2} signers, and export {_RETIRED_S // 60} minutes after a rotation"
        )
    if (match := _ISSUER.fullmatch(issuer)) and match[1]:
        yield "the issuer has a port, which AWS does not accept; for AWS, run: coterie oidc --enable --issuer URL"


def _retire_active(own: Mapping[str, str]) -> dict[str, str]:
    """Return the change that keeps the active key in exports until its tokens have expired."""
    for slot in RETIRED_SLOTS:
        if slot not in own:
            return {slot: own["active"]}
    raise UserError(
        f"this machine has {RETIRED_KEYS_MAX} retired keys whose tokens may still be valid",
        f"try again in {_RETIRED_S // 60} minutes",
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
