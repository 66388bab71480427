"""The types of the JSON documents that clients read from the daemon.

Do not edit: `make generate` writes this file from the views that the routes return, which describe the fields.
"""

from typing import Literal, TypedDict


class NameClaimDocument(TypedDict):
    project_id: str
    taken_from: str
    schema: Literal["coterie.name-claim/1"]
