"""Finds the run that a user names, and recalls where its results were meant to go."""

import os
from dataclasses import replace
from typing import TYPE_CHECKING

from coterie.cli.render.output import print_message
from coterie.client.calls.client import Client
from coterie.features.exec.local.records import Destination, read_record
from coterie.features.exec.receive.outcome import DeliveryOptions
from coterie_protocols.errors import NotFound

if TYPE_CHECKING:
    from coterie.features.exec.changes.target import ChangeTarget
    from coterie.features.exec.documents import ExecRunDocument


def find_target(client: Client, target: str | None) -> "ExecRunDocument":
    if target is None:
        return find_newest(client)
    return find_named(client, target) or find_run(client, target)


def find_named(client: Client, name: str) -> "ExecRunDocument | None":
    found: ExecRunDocument = client.get("/v1/exec", name=name)
    if not found["run"]:
        return None
    if not found["is_own"]:
        print_message(f"the latest run of {name} is a command of {found['owner']}")
    if found["is_superseded"]:
        print_message(f"warning: {name} has not run since it was scheduled again, so this is its earlier command")
    return found


def find_run(client: Client, target: str) -> "ExecRunDocument":
    from coterie.cli.runs.targets import find_run_with, get_target_id

    _, document = find_run_with(client, target)
    found: ExecRunDocument = client.get("/v1/exec", run=get_target_id(document))
    return found


def find_newest(client: Client) -> "ExecRunDocument":
    found: ExecRunDocument = client.get("/v1/exec", newest=True)
    if not found["run"]:
        raise NotFound("this machine has not started a command yet", "name a run of `coterie list`, or a schedule")
    return found


def recall_delivery(delivery: DeliveryOptions, found: "ExecRunDocument") -> DeliveryOptions:
    """Add what this user has asked for at the submission."""
    delivery = replace(delivery, first_run=found["first_run"])
    if not delivery.writes_files:
        return delivery
    return replace(
        delivery, destination=_recall_destination(delivery, found), change_target=_recall_change_target(delivery, found)
    )


def _recall_change_target(delivery: DeliveryOptions, found: "ExecRunDocument") -> "ChangeTarget | None":
    named = delivery.change_target
    if named is not None:
        return named._replace(first_run=found["first_run"], repeats=True)
    record = read_record(f"changes {found['first_run']}") if found["is_own"] else None
    if record is None:
        return None
    from coterie.features.exec.changes.target import ChangeTarget

    return ChangeTarget(*record)


def _recall_destination(delivery: DeliveryOptions, found: "ExecRunDocument") -> Destination:
    if delivery.destination.outputs or not found["is_own"]:
        return delivery.destination
    record = read_record(f"run {found['first_run']}") or read_record(f"name {found['schedule']}")
    destination = Destination(*record) if record else delivery.destination
    if destination.outputs and destination.directory != os.getcwd():
        print_message(f"the run's files go to {destination.directory}; to get them here, add --output")
    return destination
