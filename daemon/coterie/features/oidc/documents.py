"""The types of the JSON documents that clients read from the daemon.

Do not edit: `make generate` writes this file from the views that the routes return, which describe the fields.
"""

from typing import Literal, TypedDict


class SigningKeyDocument(TypedDict):
    signer: str
    online: bool
    id: str
    state: Literal["active", "next", "retired"]


class OidcDocument(TypedDict):
    issuer: str
    keys: list[SigningKeyDocument]
    subjects: dict[str, str]
    files: dict[str, str]
    problem: str
    warnings: list[str]
    schema: Literal["coterie.oidc/1"]
