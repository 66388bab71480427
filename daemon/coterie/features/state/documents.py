"""The types of the JSON documents that clients read from the daemon.

Do not edit: `make generate` writes this file from the views that the routes return, which describe the fields.
"""

from typing import Literal, TypedDict


class StateVersionDocument(TypedDict):
    number: int
    saved_at: str
    run: str
    files: int
    size_bytes: int
    holders: list[str]


class NamedStateDocument(TypedDict):
    name: str
    repository: str
    ref: str
    machine: str
    creator: str
    versions: list[StateVersionDocument]
    writer: str
    problem: str
    schema: Literal["coterie.state/1"]


class NamedStatesDocument(TypedDict):
    states: list[NamedStateDocument]
    schema: Literal["coterie.states/1"]
