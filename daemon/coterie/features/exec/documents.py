"""The types of the JSON documents that clients read from the daemon.

Do not edit: `make generate` writes this file from the views that the routes return, which describe the fields.
"""

from typing import Literal, TypedDict


class ResultKeyDocument(TypedDict):
    key: str
    schema: Literal["coterie.result-key/1"]


class ExecRunDocument(TypedDict):
    run: str
    first_run: str
    schedule: str
    is_own: bool
    owner: str
    is_superseded: bool
    schema: Literal["coterie.exec-run/1"]


class ExecAttemptDocument(TypedDict):
    command: ExecRunDocument
    ended_ms: int
    awaits_delivery: bool
    may_have_expired: bool
    is_duplicate: bool


class ExecAttemptsDocument(TypedDict):
    runs: list[ExecAttemptDocument]
    began_ms: int
    pruned_ms: int
    now_ms: int
    schema: Literal["coterie.exec-attempts/1"]


class ExecLimitsDocument(TypedDict):
    blob_bytes_max: int
    keep_days: float | None
    schema: Literal["coterie.exec-limits/1"]


class ExecHistoryDocument(TypedDict):
    runs: list[ExecRunDocument]
    keep_days: float | None
    schema: Literal["coterie.exec-history/1"]


class LiveOutputDocument(TypedDict):
    source: str
    data: str
    schema: Literal["coterie.live-output/1"]


class MissingInputsDocument(TypedDict):
    cids: list[str]
    schema: Literal["coterie.missing-inputs/1"]


class InputCopiesDocument(TypedDict):
    is_copied: bool
    need: str
    schema: Literal["coterie.input-copies/1"]
