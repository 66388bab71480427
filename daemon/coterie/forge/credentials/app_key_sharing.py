"""Gives the key of a GitHub App to one other member, whether or not it is a server.

These records name no audience, so nobody re-encrypts them for other members.
"""

from collections.abc import Callable
from typing import Final

from coterie.cluster.members.lookup import find_member
from coterie.cluster.secrets.given_values import GivenValues
from coterie.cluster.triggers.polling_views import AppKeyHoldersView
from coterie.forge.credentials.app_key import APP_HOST_HINT, AppKey, parse_app_key
from coterie.node.interface import Node
from coterie_protocols.errors import NotAllowed, NotFound, UserError
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.workflow.secrets.shared_values import SharedRecord

SCOPE: Final = "app-keys/"
"""The name of each record in this scope is its recipient's ID."""


class AppKeySharing:
    """Implements `AppKeyOperations`. `app` is this machine's own App, if any."""

    def __init__(self, node: Node, key: SigningKey, app: AppKey | None) -> None:
        self._values, self._app = GivenValues(node, key, SCOPE), app

    async def give(self, member: str, *, is_given: bool) -> AppKeyHoldersView:
        values, node = self._values, self._values.node
        values.require_admin("share the App's key")
        recipient = find_member(node, member, include_former=not is_given)
        record = _build_record(recipient)
        if not is_given:
            if record.id not in values.records.read_all():
                hint = "a key in its own settings stays in use; to revoke that one, delete it on GitHub"
                raise NotFound(f"this machine knows of no key that was given to {member}", hint)
            await values.delete(record)
        elif self._app is None:
            raise UserError("this machine has no GitHub App", "run `coterie github app`, and then `coterie restart`")
        elif not self._app.server_url:
            raise UserError("the settings do not say which host the App belongs to", APP_HOST_HINT)
        elif not node.coterie.repositories.is_poller(recipient):
            hint = "it needs the role `submit`, and `work` or `admin`; see: coterie peer list"
            raise NotAllowed(f"{member} cannot poll repositories, so it does not get the App's key", hint)
        else:
            await values.put(record, encode_app_key(self._app), [recipient])
        holders = (PeerId(item.name) for item in values.list_secrets())
        return AppKeyHoldersView(tuple(sorted(node.members.get_name(id_) for id_ in holders if id_ in node.members)))


def find_given_key(node: Node, key: SigningKey, now_ms: Callable[[], int]) -> AppKey | None:
    """Return the App whose key an admin has given to this machine, if any. Raise UserError if it is unusable."""
    values = GivenValues(node, key, SCOPE)
    record = values.records.read_all().get(_build_record(node.me).id)
    if record is None:
        return None
    if (text := values.read(record)) is None:
        raise UserError("cannot decrypt the App's key", "ask an admin to give it again")
    return decode_app_key(text, now_ms)


def encode_app_key(app: AppKey) -> str:
    return f"{app.id} {app.server_url}\n{app.export_key()}"


def decode_app_key(text: str, now_ms: Callable[[], int]) -> AppKey:
    """Raise UserError if the key is unusable."""
    header, _, pem = text.partition("\n")
    id_, _, server_url = header.partition(" ")
    return parse_app_key(id_, pem.encode(), "the record that an admin has shared", now_ms, server_url)


def _build_record(recipient: PeerId) -> SharedRecord:
    return SharedRecord("secret", "", "", recipient)
