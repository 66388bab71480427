"""Enabling a signer, and the life of its keys."""

import json
from contextlib import asynccontextmanager

import pytest
import trio

from coterie.app.backup.contents import iter_files
from coterie.cluster.oidc_signers import RETIRED_KEYS_MAX, list_signers, read_keys
from coterie.features.oidc.keys import KeyFile
from coterie.features.oidc.service import KEY_FILE, OidcService
from coterie_protocols.clock.ops import Note
from coterie_protocols.errors import NotAllowed, UserError
from coterie_protocols.scheduling.notes import OIDC_ISSUER_KEY, OIDC_TOPIC
from protocols.builders import EventBuilder, key
from support.oidc_harness import ISSUER, build_notes, is_signed_by
from support.peer_harness import PeerHarness


class CaughtUp:
    """A read barrier with nothing to wait for. The simulations cover machines that are behind."""

    async def wait(self) -> None:
        await trio.lowlevel.checkpoint()


@asynccontextmanager
async def open_service(directory, history=None, number=1):
    node = PeerHarness(history, number)
    async with node.start():
        yield node, OidcService(node.peer.node, KeyFile(directory / KEY_FILE), CaughtUp(), lambda: node.wall_ms)


def sign(service: OidcService) -> str:
    replica = service.node
    return service.keys.sign({"sub": "x"}, read_keys(replica, replica.me)["active"].modulus)


@pytest.mark.slow
async def test_a_rotation_breaks_neither_old_tokens_nor_old_exports(tmp_path):
    async with open_service(tmp_path) as (node, service):
        before = await service.enable(f"{ISSUER}/")
        assert await service.enable("") == before
        assert json.loads(before.files[".well-known/openid-configuration"])["issuer"] == ISSUER
        assert "PRIVATE" not in json.dumps(before.files)
        old_token, backup = sign(service), service.keys.path.read_bytes()

        after = await service.rotate()
        assert [(key.state, key.id) for key in after.keys if key.state != "next"] == [
            ("active", before.keys[1].id),
            ("retired", before.keys[0].id),
        ]
        assert is_signed_by(sign(service), before.files)
        assert is_signed_by(old_token, after.files)
        assert len(service.keys.read()) == 2
        node.wall_ms += 361_000
        assert not is_signed_by(old_token, service.describe().files)

        service.keys.path.write_bytes(backup)
        assert is_signed_by(sign(service), service.describe().files), "a restored file does not revive a retired key"
        assert "lost a key" in service.describe().problem
        assert (await service.enable("")).problem == ""


@pytest.mark.slow
@pytest.mark.parametrize("is_lost", [False, True], ids=["rotated", "lost"])
async def test_each_replaced_key_is_exported_until_its_own_tokens_expire(tmp_path, is_lost):
    async with open_service(tmp_path) as (node, service):

        async def replace_key():
            if is_lost:
                service.keys.delete()
                with pytest.raises(UserError, match="lost a key"):
                    await service.rotate()
            return await (service.enable("") if is_lost else service.rotate())

        await service.enable(ISSUER)
        tokens, first_expires_ms = [], node.wall_ms + 361_000
        for _ in range(RETIRED_KEYS_MAX):
            tokens.append(sign(service))
            files = (await replace_key()).files
            assert all(is_signed_by(token, files) for token in tokens)
            node.wall_ms += 10_000
        with pytest.raises(UserError, match="retired keys"):
            await replace_key()
        node.wall_ms = first_expires_ms
        files = (await replace_key()).files
        assert [token for token in tokens if not is_signed_by(token, files)] == tokens[:1]
        await service.disable()
        assert [key.state for key in (await service.enable("")).keys] == ["active", "next"]


async def test_the_key_file_is_private_backed_up_and_deleted(tmp_path):
    async with open_service(tmp_path) as (_, service):
        await service.enable(ISSUER)
        assert (service.keys.path.stat().st_mode & 0o777, list(iter_files(tmp_path, False))) == (0o600, [KEY_FILE])
        service.keys.path.chmod(0o640)
        with pytest.raises(UserError, match="other users have access"):
            sign(service)
        disabled = await service.disable()
        assert (json.loads(disabled.files[".well-known/jwks.json"]), list(tmp_path.iterdir())) == ({"keys": []}, [])


@pytest.mark.parametrize(
    "issuer", ["", "http://a.org", "https://", "https://a.org?x", "https://u@a.org", "https://a\n"]
)
async def test_an_invalid_issuer_is_rejected(tmp_path, issuer):
    async with open_service(tmp_path) as (_, service):
        with pytest.raises(UserError, match="https:// URL"):
            await service.enable(issuer)


@pytest.mark.slow
async def test_only_current_admins_are_signers(tmp_path):
    history = EventBuilder()
    history.join(2, "submit", "work")
    history.join(3, "admin", "submit")
    history.write(3, *build_notes(key(3).peer_id))
    history.write(2, *build_notes(key(1).peer_id), Note(OIDC_TOPIC, {OIDC_ISSUER_KEY: "https://other.example.org"}))
    async with open_service(tmp_path, history, 2) as (node, service):
        assert (list_signers(node.replica), service.describe().issuer) == ([key(3).peer_id], ISSUER)
        with pytest.raises(NotAllowed):
            await service.enable(ISSUER)
    async with open_service(tmp_path, history) as (node, service):
        await node.peer.remove(key(3).peer_id, None, "")
        assert service.describe().keys == ()


async def test_a_removed_admin_leaves_no_key_under_the_name_of_another(tmp_path):
    history = EventBuilder()
    history.join(2, "admin", "submit")
    history.write(2, *build_notes(key(1).peer_id))
    history.remove(1, 2)
    async with open_service(tmp_path, history) as (_, service):
        assert service.describe().keys == ()


@pytest.mark.slow
async def test_what_a_cloud_would_reject_is_reported(tmp_path):
    async with open_service(tmp_path) as (_, service):
        assert (await service.enable(ISSUER)).warnings == ()
        for _ in range(6):
            assert (await service.rotate()).warnings == ()
        (warning,) = (await service.rotate()).warnings
        assert "9 keys, but Google Cloud" in warning
        assert "AWS" in (await service.enable(f"{ISSUER}:8443/oidc")).warnings[-1]
