"""Tests for the metadata of a run, and for its stored form."""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coterie_protocols.clock.provenance import Provenance
from coterie_protocols.names import PAUSE_S_MAX
from coterie_protocols.workflow.blobs.document import decode_submission_untrusted, encode_submission
from coterie_protocols.workflow.blobs.registration import (
    RegisteredWorkflow,
    decode_registration_untrusted,
    encode_registration,
)
from coterie_protocols.workflow.model import Submission
from coterie_protocols.workflow.planning.plan import plan_workflow
from coterie_protocols.workflow.run_metadata import RunMetadata

FORK = Provenance("a1", "gitea", "https://git.example.org/acme/app.git", is_fetched=True, is_fork=True, pull_request=7)
PLAN = plan_workflow("ci.yml", "on: push\njobs: {a: {runs-on: x, steps: [{run: make}]}}", event="push")
COMMIT = RunMetadata(sha="abc")
KEYS = st.sampled_from(["sha", "origin", "provenance", "pause_s", "uncommitted", "to_map", "from_a_later_release"])


@given(st.dictionaries(KEYS, st.sampled_from(["", "1", "{ }"])))
def test_order_unknown_keys_and_empty_values_survive(entries):
    git = RunMetadata.from_map(entries)
    plan = decode_submission_untrusted(encode_submission(Submission(PLAN, "push", {}, {}, git)))
    assert list(plan.git.to_map().items()) == list(entries.items())
    assert decode_registration_untrusted(encode_registration(RegisteredWorkflow("a", "b", git))).git.to_map() == entries


def test_marks_are_stored_as_earlier_releases_read_them():
    git = COMMIT.with_uncommitted_changes().with_provenance(Provenance("a1", "git", is_fetched=True)).with_pause(60)
    assert list(git.to_map().items()) == [
        ("sha", "abc"),
        ("uncommitted", "true"),
        ("provenance", '{"host_type":"git","repository_id":"a1"}'),
        ("unconfirmed_fetch", "true"),
        ("pause_s", "60"),
    ]


def test_metadata_is_immutable_and_rejects_misspelled_fields():
    entries = {"sha": "abc"}
    git = RunMetadata.from_map(entries)
    entries["sha"] = git.to_map()["sha"] = "def"
    assert (git | RunMetadata(sha="def")).sha == "def"
    with pytest.raises(AttributeError):
        git.sha = "def"
    assert git == COMMIT
    with pytest.raises(TypeError, match="shaa"):
        RunMetadata(shaa="abc")


def test_provenance_can_be_set_and_removed():
    assert COMMIT.with_provenance(FORK).provenance == FORK
    assert COMMIT.with_provenance(FORK).with_provenance(None) == COMMIT


@pytest.mark.parametrize("text", ["", "[]", "{", '{"repository_id": "a1", "host_type": "svn"}', "[" * 4000], ids=len)
def test_malformed_provenance_is_ignored(text):
    assert RunMetadata.from_map({"provenance": text}).provenance is None


def test_a_debug_run_is_a_trial_run_that_no_poller_vouches_for():
    git = COMMIT.with_provenance(FORK).with_pause(60)
    assert (git.is_trial, git.has_uncommitted_changes, git.provenance) == (True, False, replace(FORK, is_fetched=False))
    assert not git.with_pause(0).is_trial


@pytest.mark.parametrize(
    ("text", "pause_s"), [("", 0), ("-1", 0), ("9" * 5000, 0), ("9" * 9, PAUSE_S_MAX)], ids=range(4)
)
def test_a_malformed_pause_keeps_the_restrictions_of_a_debug_run(text, pause_s):
    git = RunMetadata.from_map({"pause_s": text})
    assert (git.is_debug, git.pause_s) == (True, pause_s)
