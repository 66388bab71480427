"""Tests for the tags in workflow files and the routing that results from them."""

from textwrap import dedent

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coterie_protocols.workflow.planning.plan import plan_workflow
from coterie_protocols.workflow.syntax.tags import (
    WORDS_MAX,
    Tag,
    UnknownTag,
    WorkflowTags,
    choose_route,
    read_tags_untrusted,
)

PLAIN = "on: push\njobs: {a: {runs-on: ubuntu-latest, steps: [{run: x}]}}\n"


def read(text: str) -> WorkflowTags:
    return read_tags_untrusted(dedent(text))


def test_tags_are_read_from_every_location_with_their_lines() -> None:
    tags = read("""\
        # P2P: web-scraping
        name: Nightly p2p-eligible scrape
        labels: [data-processing]
        on: push
        env:
          WORKFLOW_TAGS: code-generation, unit-test
        jobs:
          fetch:
            name: fetch (github-api)
            runs-on: [self-hosted, P2P-Workflow]
            env: {P2P_TAGS: p2p-only}
        """)
    assert tags.tags == (
        Tag("web-scraping", 1, "comment"),
        Tag("p2p-eligible", 2, "name"),
        Tag("data-processing", 3, "labels"),
        Tag("code-generation", 6, "env.WORKFLOW_TAGS"),
        Tag("unit-test", 6, "env.WORKFLOW_TAGS"),
        Tag("github-api", 9, "name", "fetch"),
        Tag("p2p-workflow", 10, "runs-on", "fetch"),
        Tag("p2p-only", 11, "env.P2P_TAGS", "fetch"),
    )
    assert tags.name == "Nightly p2p-eligible scrape"
    assert not tags.unknown


def test_a_job_has_its_own_tags_and_those_of_the_file() -> None:
    tags = read("""\
        env: {P2P_TAGS: p2p-only}
        jobs:
          a: {env: {P2P_TAGS: web-scraping}}
          b: {env: {P2P_TAGS: data-processing}}
        """)
    assert tags.list_names("a") == ("p2p-only", "web-scraping")
    assert tags.list_names("b") == ("data-processing", "p2p-only")
    assert tags.list_names() == ("data-processing", "p2p-only", "web-scraping")


def test_comment_inside_a_scalar_is_ignored() -> None:
    tags = read("""\
        run-name: "x # P2P: p2p-only"
        jobs:
          a:
            steps:
              - run: |
                  echo x
                  # P2P: p2p-only

              # P2P: web-scraping
              - run: 'a
                  # P2P: p2p-only '  # p2p: github-api # and why
        """)
    assert tags.tags == (Tag("web-scraping", 9, "comment"), Tag("github-api", 11, "comment"))


def test_unknown_tag_gets_a_suggestion() -> None:
    tags = read("""\
        # P2P: p2p-onyl, gpu
        jobs:
          scrape_it: {name: my p2p_eligible job, runs-on: [ubuntu-latest, gpu]}
        """)
    assert tags.unknown == (
        UnknownTag("p2p-onyl", 1, "comment", "p2p-only"),
        UnknownTag("gpu", 1, "comment"),
        UnknownTag("p2p_eligible", 3, "name", "p2p-eligible"),
    )
    assert tags.route == "github"


@pytest.mark.parametrize(
    "text", ["\ufeff# P2P: p2p-only\n" + PLAIN, "# P2P: p2p-only\r\n" + PLAIN.replace("\n", "\r\n")]
)
def test_reads_files_with_a_bom_or_crlf(text: str) -> None:
    tags = read_tags_untrusted(text.encode())
    assert (tags.tags, tags.problems) == ((Tag("p2p-only", 1, "comment"),), ())


@pytest.mark.parametrize("broken", ["jobs:\n\ta: b\n", "jobs: [\n", "name: 'x\n# P2P: web-scraping\n", "a: b: c\n"])
def test_invalid_yaml_is_reported_and_earlier_tags_are_kept(broken: str) -> None:
    tags = read_tags_untrusted("# P2P: p2p-only\n" + broken)
    assert tags.list_names() == ("p2p-only",)
    assert [problem.severity for problem in tags.problems] == ["error"]


def test_unsupported_or_unresolvable_tags_are_warnings() -> None:
    tags = read("""\
        jobs: {}
        labels: p2p-only
        env: {P2P_TAGS: "${{ vars.TAGS }}"}
        """)
    assert [(problem.position.line, problem.severity) for problem in tags.problems] == [(2, "warning"), (3, "warning")]
    assert tags.list_names() == ("p2p-only",)


def test_file_without_jobs_is_not_a_workflow() -> None:
    assert [problem.severity for problem in read_tags_untrusted("a: p2p-only").problems] == ["error"]


def test_tag_in_runs_on_routes_but_selects_no_machine() -> None:
    plan = plan_workflow("a.yml", PLAIN.replace("ubuntu-latest", "[p2p-only, self-hosted, web-scraping]"), event=None)
    assert plan.jobs[0].labels == ("self-hosted", "web-scraping")


def test_labels_that_github_rejects_are_planned_with_a_warning() -> None:
    plan = plan_workflow(
        "a.yml", "labels: [p2p-only]\n" + PLAIN.replace("{runs-on", "{labels: gpu, runs-on"), event=None
    )
    assert [problem.position.line for problem in plan.warnings] == [1]


def test_excess_tags_are_truncated_and_reported() -> None:
    tags = read_tags_untrusted("# P2P: " + "x, " * 100_000 + "\n" + PLAIN)
    assert len(tags.unknown) == WORDS_MAX
    assert len(tags.problems) == 1


@pytest.mark.parametrize(
    ("tags", "route"),
    [
        ((), "github"),
        (("p2p-only", "unit-test"), "p2p"),
        (("offline-workflow",), "p2p"),
        (("p2p-eligible", "web-scraping"), "either"),
        (("p2p-eligible", "github-api"), "github"),
        (("web-scraping",), "github"),
        (("gpu",), "github"),
    ],
)
def test_the_route_follows_from_the_tags(tags: tuple[str, ...], route: str) -> None:
    assert choose_route(tags)[0] == route


def test_the_reason_names_the_tags_that_decide() -> None:
    assert (
        choose_route(("p2p-only", "unit-test"))[1] == "it is tagged `p2p-only`, which takes precedence over `unit-test`"
    )
    assert "add `p2p-only`" in choose_route(("web-scraping",))[1]


@given(st.one_of(st.binary(max_size=200), st.text(alphabet="#P2p:'\"|->\n\r\t ax,[]{}&*\x85\u2028", max_size=80)))
def test_no_file_makes_the_reader_fail(source: bytes | str) -> None:
    assert read_tags_untrusted(source).why
