"""The types of the JSON documents that clients read from the daemon.

Do not edit: `make generate` writes this file from the views that the routes return, which describe the fields.
"""

from typing import Literal, NotRequired, TypedDict


class InputCopiesDocument(TypedDict):
    is_copied: bool
    need: NotRequired[str]
    schema: Literal["coterie.input-copies/1"]


class ExecRunDocument(TypedDict):
    run: str
    first_run: str
    schedule: str
    is_own: bool
    owner: NotRequired[str]
    is_superseded: NotRequired[bool]
    schema: Literal["coterie.exec-run/1"]
