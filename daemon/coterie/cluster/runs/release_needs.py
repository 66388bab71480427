"""Marks a plan with the images and the state that it uses, and refuses it if an older release would mishandle them."""

from dataclasses import replace

from coterie_protocols.errors import UserError
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.queries.interface import ReplicaQueries
from coterie_protocols.scheduling.authority.approval import split_approvers
from coterie_protocols.scheduling.authority.ref_scopes import has_branch_authority
from coterie_protocols.scheduling.images import IMAGES_TOPIC, read_image_record
from coterie_protocols.sync.messages import COMMAND_VERSION, IMAGES_VERSION, STATE_VERSION
from coterie_protocols.workflow.model import Submission
from coterie_protocols.workflow.planning.job_images import pin_images
from coterie_protocols.workflow.planning.state_jobs import mentions_state
from coterie_protocols.workflow.planning.state_names import has_named_state


def attach_images(submission: Submission, replica: ReplicaQueries) -> Submission:
    """Give a run the current images. Raise UserError if an older release could approve one of its jobs."""
    submission = pin_images(submission, read_image_record(replica.coterie.get_notes(IMAGES_TOPIC)).labels)
    is_reserved = submission.options.images or submission.options.has_pattern_secrets
    if is_reserved and (names := _name_older_approvers(submission, replica, IMAGES_VERSION)):
        need, command = ("an image", "image") if submission.options.images else ("a pattern's secret", "secret")
        raise UserError(
            f"the run uses {need}, but these approvers have an older release: {names}",
            f"upgrade them, or remove the {command}: coterie {command} list",
        )
    return submission


def declare_state(submission: Submission, replica: ReplicaQueries) -> Submission:
    """Mark a run whose jobs may have state. Raise UserError if an older release could approve one of them."""
    if not mentions_state(submission.files.values()):
        return submission
    if has_named_state(submission.plan):  # a called job is refused in its step
        replica.members.require_named_state()
    submission = replace(submission, options=replace(submission.options, has_state=True))
    require_state_approvers(submission, replica)
    return submission


def require_state_approvers(submission: Submission, replica: ReplicaQueries) -> None:
    """Raise UserError if a release that would mishandle a run's state could approve one of its jobs."""
    if not submission.options.has_state:
        return
    version = STATE_VERSION
    if has_branch_authority(submission.git.ref, submission.git.provenance):
        version = COMMAND_VERSION
    if names := _name_older_approvers(submission, replica, version):
        raise UserError(f"the run saves state, but these approvers have an older release: {names}", "upgrade them")


def _name_older_approvers(submission: Submission, replica: ReplicaQueries, version: int) -> str:
    """An approver writes the tasks that replace a gate, and an older one would not reserve them."""
    members = replica.members
    approvers = set[PeerId]().union(*submission.approvers.values())
    has_people = any(approver not in members for approver in split_approvers(list(approvers))[0])
    older = members.find_older_than(version)
    able = (peer for peer in older if peer in approvers or (has_people and members.may_vouch(peer)))
    return ", ".join(sorted(map(members.get_name, able)))
