"""A distributed run uses what the releases of its machines offer."""

import json
from types import SimpleNamespace

import pytest

from coterie import task, workflow
from coterie.client.distribution import choose_distribution
from coterie.client.request import prepare
from coterie.client.sending import Sender
from coterie.engine.distributed.document import plan_distribution
from coterie.engine.planning.spec_document import spec_from_json
from coterie_protocols.errors import UserError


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


def test_a_map_runs_from_a_queue_that_no_older_machine_joins() -> None:
    jobs = json.loads(plan(task(abs), "0.7", "0.6", "0.7").text)["jobs"]
    assert list(jobs) == ["abs--items", "abs--dispatch", "abs--batch", "abs"]
    assert all("coterie-0.7" in job["runs-on"] for job in jobs.values())


@pytest.mark.parametrize(
    ("labels", "versions"), [([], ("0.7", "0.6")), ([], ("0.6", "0.7")), (["0.6"], ("0.7", "0.6", "0.7"))]
)
def test_a_run_that_needs_an_older_machine_has_only_what_that_knows(labels, versions) -> None:
    planned = plan(task(runs_on=labels)(abs), *versions)
    assert "coterie-0.7" not in planned.text
    assert list(json.loads(planned.text)["jobs"]) == ["abs--items", "abs--batch", "abs"]
    assert planned.payload["coterie"]["schema"] == "coterie.spread/3"
    assert set(planned.payload["coterie"]["options"]) == {"requirements", "returned_steps", "returns", "maps"}


@pytest.mark.parametrize(
    ("mapped", "cause"), [(task(host_rate="1/s")(abs), "host_rate"), (task(lambda item: item), "cannot be imported")]
)
def test_what_an_older_machine_would_get_wrong_is_refused(mapped, cause: str) -> None:
    with pytest.raises(UserError, match=f"{cause}.* needs release 0.7"):
        plan(mapped, "0.7", "0.6")
