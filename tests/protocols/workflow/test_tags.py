"""Tags of workflow files, and the route that they give."""

from textwrap import dedent

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coterie_protocols.workflow.plan import plan_workflow
from coterie_protocols.workflow.tags import (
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


def test_every_place_gives_its_tags_with_their_lines() -> None:
    found = read("""\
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
    assert found.tags == (
        Tag("web-scraping", 1, "comment"),
        Tag("p2p-eligible", 2, "name"),
        Tag("data-processing", 3, "labels"),
        Tag("code-generation", 6, "env.WORKFLOW_TAGS"),
        Tag("unit-test", 6, "env.WORKFLOW_TAGS"),
        Tag("github-api", 9, "name", "fetch"),
        Tag("p2p-workflow", 10, "runs-on", "fetch"),
        Tag("p2p-only", 11, "env.P2P_TAGS", "fetch"),
    )
    assert found.name == "Nightly p2p-eligible scrape"
    assert not found.unknown


def test_a_job_has_its_own_tags_and_those_of_the_file() -> None:
    found = read("""\
        env: {P2P_TAGS: p2p-only}
        jobs:
          a: {env: {P2P_TAGS: web-scraping}}
          b: {env: {P2P_TAGS: data-processing}}
        """)
    assert found.list_names("a") == ("p2p-only", "web-scraping")
    assert found.list_names("b") == ("data-processing", "p2p-only")
    assert found.list_names() == ("data-processing", "p2p-only", "web-scraping")


def test_a_comment_within_a_scalar_is_none() -> None:
    found = read("""\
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
    assert found.tags == (Tag("web-scraping", 9, "comment"), Tag("github-api", 11, "comment"))


def test_an_unknown_tag_is_named_with_the_one_it_was_meant_to_be() -> None:
    found = read("""\
        # P2P: p2p-onyl, gpu
        jobs:
          scrape_it: {name: my p2p_eligible job, runs-on: [ubuntu-latest, gpu]}
        """)
    assert found.unknown == (
        UnknownTag("p2p-onyl", 1, "comment", "p2p-only"),
        UnknownTag("gpu", 1, "comment"),
        UnknownTag("p2p_eligible", 3, "name", "p2p-eligible"),
    )
    assert found.route == "github"


@pytest.mark.parametrize(
    "text", ["\ufeff# P2P: p2p-only\n" + PLAIN, "# P2P: p2p-only\r\n" + PLAIN.replace("\n", "\r\n")]
)
def test_a_file_of_windows_is_read_as_any_other(text: str) -> None:
    found = read_tags_untrusted(text.encode())
    assert (found.tags, found.problems) == ((Tag("p2p-only", 1, "comment"),), ())


@pytest.mark.parametrize("broken", ["jobs:\n\ta: b\n", "jobs: [\n", "name: 'x\n# P2P: web-scraping\n", "a: b: c\n"])
def test_broken_yaml_is_a_problem_beside_the_tags_before_it(broken: str) -> None:
    found = read_tags_untrusted("# P2P: p2p-only\n" + broken)
    assert found.list_names() == ("p2p-only",)
    assert [problem.severity for problem in found.problems] == ["error"]


def test_what_github_refuses_or_nobody_can_read_yet_is_a_warning() -> None:
    found = read("""\
        jobs: {}
        labels: p2p-only
        env: {P2P_TAGS: "${{ vars.TAGS }}"}
        """)
    assert [(problem.position.line, problem.severity) for problem in found.problems] == [(2, "warning"), (3, "warning")]
    assert found.list_names() == ("p2p-only",)


def test_a_file_without_jobs_is_told_to_be_no_workflow() -> None:
    assert [problem.severity for problem in read_tags_untrusted("a: p2p-only").problems] == ["error"]


def test_a_tag_in_runs_on_chooses_no_machine_but_says_where_it_runs() -> None:
    plan = plan_workflow("a.yml", PLAIN.replace("ubuntu-latest", "[p2p-only, self-hosted, web-scraping]"), event=None)
    assert plan.jobs[0].labels == ("self-hosted", "web-scraping")


def test_labels_that_github_refuses_are_planned_with_a_warning() -> None:
    plan = plan_workflow(
        "a.yml", "labels: [p2p-only]\n" + PLAIN.replace("{runs-on", "{labels: gpu, runs-on"), event=None
    )
    assert [problem.position.line for problem in plan.warnings] == [1]


def test_a_flood_of_words_is_cut_and_told() -> None:
    found = read_tags_untrusted("# P2P: " + "x, " * 100_000 + "\n" + PLAIN)
    assert len(found.unknown) == WORDS_MAX
    assert len(found.problems) == 1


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
