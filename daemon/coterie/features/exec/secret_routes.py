"""The routes for what only the daemon can do with a run's secrets, because it has the stored values and the key."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Annotated, Literal

import trio
from pydantic import BaseModel, ConfigDict, Field

from coterie.cluster.secrets.shared_service import SharedValueService
from coterie.cluster.secrets.views import SecretSearchView
from coterie.features.host import FeatureHost
from coterie.formats.sealed_files import SEALED_KEY_CHARS_MAX, open_key_untrusted
from coterie.formats.secret_finder import SECRET_CHARS_MIN, SecretFinder
from coterie_protocols.errors import BadMessage, NotARecipient, UserError


class SecretSearchBody(BaseModel):
    """The `names` of stored secrets, the names of the run's repository, and the `texts` to search."""

    model_config = ConfigDict(extra="forbid")
    names: list[str]
    repositories: list[str]
    texts: list[str]


class SealedKeyBody(BaseModel):
    """The first line of a withheld result."""

    model_config = ConfigDict(extra="forbid")
    sealed: Annotated[str, Field(max_length=SEALED_KEY_CHARS_MAX)]


@dataclass(frozen=True, slots=True)
class ResultKeyView:
    """The key of one withheld result, in hexadecimal."""

    key: str
    schema: Literal["coterie.result-key/1"] = "coterie.result-key/1"


def add_secret_routes(host: FeatureHost) -> None:
    routes = host.extensions.routes

    @routes.post("/v1/exec/secret-search", tags=["exec"])
    async def search_for_secrets(body: SecretSearchBody) -> SecretSearchView:
        """Find the values of stored secrets in what a client is about to submit."""
        values = {name: _read_stored(host.shared_values, name.upper(), body.repositories) for name in body.names}
        return await trio.to_thread.run_sync(_search, SecretFinder(values), body.texts)

    @routes.post("/v1/exec/result-key", tags=["exec"])
    async def open_result_key(body: SealedKeyBody) -> ResultKeyView:
        """Decrypt the key of a result that was withheld from all machines but this one."""
        try:
            return ResultKeyView(open_key_untrusted(body.sealed, host.open_sealed))
        except NotARecipient:
            raise UserError(
                "the result contains a secret, so only the machine that submitted the run can read it",
                "run this command there",
            ) from None
        except BadMessage as error:
            raise UserError(f"the withheld result is damaged: {error}", "run the command again") from None


def _read_stored(values: SharedValueService, name: str, repositories: Sequence[str]) -> str:
    """Return a line for each value of the name, because only the machine that runs a job chooses among them."""
    own = values.local.secrets.get_values(repositories).get("", {}).get(name)
    shared = values.store.records.read_all().values()
    records = (record for record in shared if (record.kind, record.name, record.environment) == ("secret", name, ""))
    candidates = filter(None, (own, *map(values.store.decrypt, records)))
    return "\n".join(value for value in candidates if len(value.strip()) >= SECRET_CHARS_MIN)


def _search(finder: SecretFinder, texts: Sequence[str]) -> SecretSearchView:
    for index, text in enumerate(texts):
        if secret := finder.find_in_text(text):
            return SecretSearchView(secret, index)
    return SecretSearchView()
