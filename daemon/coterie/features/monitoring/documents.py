"""The types of the JSON documents that clients read from the daemon.

Do not edit: `make generate` writes this file from the views that the routes return, which describe the fields.
"""

from typing import Literal, TypedDict


class TargetDocument(TypedDict):
    target: str
    member: str
    is_here: bool
    told_at: str | None
    problem: str
    hint: str


class PingDocument(TypedDict):
    about: str
    target: str
    pinged_at: str | None
    problem: str
    hint: str


class NotificationsDocument(TypedDict):
    targets: list[TargetDocument]
    pings: list[PingDocument]
    schema: Literal["coterie.notifications/1"]


class AnswerDocument(TypedDict):
    target: str
    answer: str
    problem: str
    hint: str


class NotificationTestDocument(TypedDict):
    answers: list[AnswerDocument]
    schema: Literal["coterie.notification-test/1"]
