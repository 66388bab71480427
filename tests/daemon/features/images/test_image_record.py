"""Tests who can set an image, which image a run keeps, and which machines may take its jobs."""

from dataclasses import replace
from pathlib import Path

import pytest
from trio.testing import MockClock

from coterie.cluster.diagnosis.images import describe_task_images
from coterie.cluster.diagnosis.scheduling import find_rejections
from coterie.features.images.manifest import Manifest
from coterie.features.images.service import ImageService, ImagesView
from coterie_protocols.clock.ops import Note
from coterie_protocols.errors import NotAllowed, NotFound, UserError
from coterie_protocols.names import IMAGE_LABEL_PREFIX, IMAGE_PLANNING_LABEL
from coterie_protocols.policy import ALLOW_ALL
from coterie_protocols.scheduling.images import IMAGES_MAX, IMAGES_TOPIC, Variant, build_image_notes, read_image_record
from coterie_protocols.stimuli import GossipReceived
from coterie_protocols.sync.message_encoding import encode_message
from coterie_protocols.sync.messages import VERSION, Announcement
from coterie_protocols.workflow.planning.task_specs import build_matrix_tasks
from daemon.cluster.test_debug_runs import get_op
from daemon.cluster.test_shared_values import ADMIN, PUSH, WORKER, Member, Team
from protocols.builders import key
from support.job_images import compute_digest

WORKFLOW = """
on: push
jobs:
  image: {runs-on: Ubuntu-Latest, steps: [{run: x}]}
  own: {runs-on: self-hosted, steps: [{run: x}]}
"""
MATRIX = "  m: {needs: own, runs-on: '${{ needs.own.outputs.label }}', steps: [{run: x}]}"
REQUEST = replace(PUSH, text=WORKFLOW)


def get_service(member: Member) -> ImageService:
    async def try_image(architecture: str, variant: Variant) -> str:
        if variant.digest == compute_digest(b"broken"):
            raise UserError("jobs cannot start in the image")
        return "" if architecture == "x64" else "it has another architecture"

    return ImageService(member.harness.service.peer.node, member.harness.blobs, {}, try_image, 0)


async def set_image(
    member: Member, content: bytes, architecture: str = "x64", label: str = "ubuntu-latest"
) -> ImagesView:
    manifest = Manifest(env={}, layers=[member.harness.blobs.put(content)])
    return await get_service(member).set(label, architecture, compute_digest(content), "source", manifest)


def read_record(member: Member):
    return read_image_record(member.harness.peer_harness.replica.coterie.get_notes(IMAGES_TOPIC))


async def test_a_run_keeps_the_image_that_it_was_submitted_with(tmp_path: Path, autojump_clock: MockClock) -> None:
    async with Team(tmp_path).start(ADMIN) as admin:
        await set_image(admin, b"1")
        first_id, first = read_record(admin).labels["ubuntu-latest"], await admin.submit(REQUEST)
        await set_image(admin, b"arm", "arm64")
        [image] = (await set_image(admin, b"2")).images
        assert [variant.digest for variant in image.variants] == [compute_digest(b"arm"), compute_digest(b"2")]
        second_id, second = read_record(admin).labels["ubuntu-latest"], await admin.submit(REQUEST)
        await get_service(admin).remove("ubuntu-latest")
        third = await admin.submit(REQUEST)

        for run, ids in ((first, [first_id]), (second, [second_id]), (third, [])):
            job, own = get_op(admin.harness, run).tasks
            assert [label.removeprefix(IMAGE_LABEL_PREFIX) for label in job.labels[1:]] == ids
            assert (len(job.requested_labels), own.labels) == (1, ("self-hosted",))
            assert list(admin.read_plan(run).options.images.values()) == ids
        assert read_record(admin).images[first_id]["x64"].digest == compute_digest(b"1")
        with pytest.raises(NotFound):
            await get_service(admin).remove("ubuntu-latest")


async def test_jobs_whose_labels_are_decided_later_require_their_image(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    request = replace(PUSH, text=WORKFLOW + MATRIX)
    async with Team(tmp_path).start(ADMIN) as admin:
        await set_image(admin, b"1", label="later")
        required = IMAGE_LABEL_PREFIX + read_record(admin).labels["later"]
        run, capacity = await admin.submit(request), admin.harness.peer_harness.replica.capacity
        placeholder, plan = get_op(admin.harness, run).tasks[-1], admin.read_plan(run)
        assert placeholder.labels == (IMAGE_PLANNING_LABEL,)
        assert capacity.offers(key(WORKER).peer_id, placeholder.labels)
        [task] = build_matrix_tasks([replace(plan.plan.jobs[-1], deferred=False, labels=("later",))], plan.options)
        assert task.labels == ("later", required)
        assert required in get_op(admin.harness, await admin.submit(replace(request, placement="run"))).tasks[0].labels


async def test_a_providers_label_has_the_image_that_it_implies(tmp_path: Path, autojump_clock: MockClock) -> None:
    async with Team(tmp_path).start(ADMIN) as admin:
        with admin.harness.service.peer.node.changes.watch() as changes:
            await set_image(admin, b"1")
        assert None in changes.pending  # this starts the unpacking
        run = await admin.submit(replace(PUSH, text=WORKFLOW.replace("Ubuntu-Latest", "ubicloud-standard-2")))
        required = IMAGE_LABEL_PREFIX + read_record(admin).labels["ubuntu-latest"]
        assert get_op(admin.harness, run).tasks[0].labels == ("ubicloud-standard-2", required)


async def test_only_an_admin_can_set_an_image(tmp_path: Path, autojump_clock: MockClock) -> None:
    team = Team(tmp_path)
    async with team.start(ADMIN) as admin:
        for number in range(IMAGES_MAX):
            await set_image(admin, b"%d" % number, label=f"label-{number}")
        for label, message in (("one-more", "at most"), ("a b", "cannot have"), ("coterie-0.5", "cannot have")):
            with pytest.raises(UserError, match=message):
                await set_image(admin, b"more", label=label)
        record = read_record(admin)
    async with team.start(WORKER) as worker:
        with pytest.raises(NotAllowed):
            await set_image(worker, b"1")
    notes = build_image_notes("label-0", record.images[record.labels["label-1"]])
    team.history.write(WORKER, Note(IMAGES_TOPIC, notes))
    async with team.start(ADMIN) as admin:
        assert read_record(admin) == record


async def test_a_mistake_is_refused_or_gets_a_warning(tmp_path: Path, autojump_clock: MockClock) -> None:
    async with Team(tmp_path).start(ADMIN) as admin:
        admin.receive_announcement(WORKER, ALLOW_ALL, VERSION)
        offered = min(admin.harness.peer_harness.replica.capacity.get_labels(key(ADMIN).peer_id))
        assert not (await set_image(admin, b"1", label=offered)).warnings
        record = read_record(admin)
        with pytest.raises(UserError, match="cannot start"):
            await set_image(admin, b"broken", label=offered)
        assert read_record(admin) == record
        assert "cannot check that jobs can start" in (await set_image(admin, b"2", "arm64", offered)).warnings[-1]
        assert "no machine offers the label ubunto" in (await set_image(admin, b"1", label="ubunto")).warnings[-1]


async def test_a_job_without_the_image_of_its_label_is_explained(tmp_path: Path, autojump_clock: MockClock) -> None:
    team = Team(tmp_path)
    async with team.start(ADMIN) as admin:
        run = await admin.submit(REQUEST)
        op = get_op(admin.harness, run)
        await set_image(admin, b"1")
        replica, (job, own) = admin.harness.peer_harness.replica, op.tasks
        set_ms = replica.coterie.get_notes(IMAGES_TOPIC)["label/ubuntu-latest"].time_ms
        [line] = describe_task_images(replica, run, job, set_ms)
        assert line.startswith("no image: ubuntu-latest has an image, but the run was first submitted by a machine")
        assert (
            describe_task_images(replica, run, job, set_ms - 1) == describe_task_images(replica, run, own, set_ms) == []
        )


async def test_explain_says_why_a_machine_lacks_the_image(tmp_path: Path, autojump_clock: MockClock) -> None:
    cases = {
        "another architecture than the image (x64)": (VERSION, "arm64", "offline"),
        "lacks the sandbox": (VERSION, "x64"),
        f"{compute_digest(b'1')[:19]} ready yet": (VERSION, "x64", "offline"),
    }
    async with Team(tmp_path).start(ADMIN) as admin:
        await set_image(admin, b"1")
        peer, worker = admin.harness.peer_harness, key(WORKER).peer_id
        run = peer.replica.runs.get(await admin.submit(REQUEST))
        for number, (reason, (version, *labels)) in enumerate(cases.items()):
            offer = ("ubuntu-latest", *labels)
            message = Announcement(2, number + 1, "w", offer, 1, False, (), (), (), bytes(32), (), version=version)
            peer.replica.handle(GossipReceived(worker, encode_message(message)), peer.peer.node.now())
            [obstacle] = (
                item for item in find_rejections(run.specs["image"], peer.replica, run) if worker in item.peers
            )
            assert reason in obstacle.why
