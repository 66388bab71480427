from dataclasses import replace

import pytest

from coterie_protocols.clock.ops import GROUP_CHARS_MAX, ConcurrencyGroup
from coterie_protocols.clock.provenance import Provenance
from coterie_protocols.workflow.authority.repository_scope import may_follow, scope_group
from coterie_protocols.workflow.model import RunOptions, Submission
from coterie_protocols.workflow.planning.plan import plan_workflow
from coterie_protocols.workflow.run_metadata import RunMetadata

ADDED = Provenance("a1", "gitea", is_added=True, is_fetched=True)
SHOP, BLOG = (RunMetadata(sha="1", origin=f"example.org/acme/{name}") for name in ("shop", "blog"))
PLAN = plan_workflow("ci.yml", "on: push\njobs: {a: {runs-on: x, steps: [{run: make}]}}", event="push")


def scope(git: RunMetadata, name: str = "deploy", has_rules_v3: bool = True) -> str:
    submission = Submission(PLAN, "push", {}, {}, git, options=RunOptions(has_rules_v3=has_rules_v3))
    return scope_group(ConcurrencyGroup(name), submission).name


def test_groups_are_confined_to_their_repository_or_fork():
    added, fork = (
        SHOP.with_provenance(ADDED),
        SHOP.with_provenance(replace(ADDED, is_fork=True, pull_request=1)),
    )
    assert len({scope(git) for git in (SHOP, BLOG, added, fork, RunMetadata())}) == 5
    assert scope(BLOG.with_provenance(ADDED)) == scope(added), "renaming keeps the scope"
    assert len(scope(SHOP, "x" * GROUP_CHARS_MAX)) == GROUP_CHARS_MAX


def test_groups_keep_their_names_in_a_run_with_earlier_rules():
    assert scope(SHOP, has_rules_v3=False) == "deploy"


@pytest.mark.parametrize(
    ("listener", "upstream", "is_fetched", "follows"),
    [
        (SHOP, SHOP, False, True),
        (SHOP, BLOG, True, False),
        (RunMetadata(), BLOG, False, True),
        (SHOP.with_provenance(ADDED), SHOP.with_provenance(ADDED), True, True),
        (SHOP.with_provenance(ADDED), SHOP.with_provenance(ADDED), False, False),
        (SHOP.with_provenance(replace(ADDED, is_added=False)), RunMetadata(), False, False),
    ],
)
def test_workflow_run_follows_only_its_own_repository(listener, upstream, is_fetched, follows):
    assert may_follow(listener, upstream, is_upstream_fetched=is_fetched, is_by_pollers=True) == follows
