"""A distributed run has the newest formats, whichever releases its machines have."""

import json
from types import SimpleNamespace

import pytest

from coterie import task, workflow
from coterie.client.distribution import choose_distribution
from coterie.client.request import prepare
from coterie.client.sending import Sender
from coterie.engine.distributed.document import plan_distribution
from coterie.engine.planning.spec_document import spec_from_json


def plan(mapped, own: str, *others: str):
    """Each machine has its version as a label, and the caller's own has no slot."""
    members = [
        {"peer": f"p{number}", "version": version, "labels": [version], "slots": number, "state": "alive"}
        for number, version in enumerate((own, *others))
    ]
    members[0]["state"] = "self"
    calls = SimpleNamespace(members=lambda: {"members": members})
    sender = Sender(calls)
    prepared = prepare(workflow(id="w")(lambda: mapped.map([1, 2])).build(), None, sender)
    distribution = choose_distribution(calls, prepared, "job", sender=sender)
    return plan_distribution(
        spec_from_json(prepared.document), {}, placement="job", source=False, distribution=distribution
    )


@pytest.mark.parametrize("labels", [[], ["0.7"]])
def test_a_map_runs_from_a_queue_that_no_older_machine_joins(labels) -> None:
    jobs = json.loads(plan(task(runs_on=labels)(abs), "0.8", "0.7", "0.8").text)["jobs"]
    assert list(jobs) == ["abs--items", "abs--dispatch", "abs--batch", "abs"]
    assert all("coterie-0.8" in job["runs-on"] for job in jobs.values())
