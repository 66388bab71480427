"""The types of the JSON documents that clients read from the daemon.

Do not edit: `make generate` writes this file from the views that the routes return, which describe the fields.
"""

from typing import Literal, TypedDict


class DashboardDocument(TypedDict):
    address: str
    url: str
    valid_s: float
    schema: Literal["coterie.dashboard/1"]


class EnteredDocument(TypedDict):
    entered: bool
    schema: Literal["coterie.dashboard-entered/1"]
