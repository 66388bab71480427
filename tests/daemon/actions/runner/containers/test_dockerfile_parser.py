"""Tests that all readers of a Dockerfile agree on what its instructions are."""

import pytest

from coterie.actions.runner.images.images import list_base_images
from coterie.actions.runner.job_helpers.buildx.dockerfile import adapt_dockerfile


def adapt(text: str) -> str:
    return adapt_dockerfile(text.encode(), "", has_labels=False, marks_targets=False)[0].decode()


@pytest.mark.parametrize("newline", ["\n", "\r\n"])
@pytest.mark.parametrize(
    "text",
    [
        "FROM a\nRUN python <<END\nfrom redis import Redis\nEND\n",
        "FROM a\nRUN python <<-'END'\n\tfrom redis import Redis\n\tEND\n",
        "FROM a\nRUN cat <<END\n\tEND\nfrom redis import Redis\nEND\n",
        "FROM a\nONBUILD RUN python <<END\nfrom redis import Redis\nEND\n",
        "FROM a\nRUN python -c '\\\n# a comment\n\nfrom PIL import Image'\n",
        "\ufefffrom \\\n  --platform=linux/amd64 \\\n  a \\\n  as b\nFROM B",
        "\ufeff# syntax=docker/dockerfile:1\n#  ESCAPE = `\nFROM `\n a\nRUN echo `\nfrom b\n",
        "# escape=`\nARG A=c:\\\nFROM a\n",
        "# a comment\n# escape=`\nFROM \\\n a\n",
        "FROM a AS a\n",
    ],
)
def test_base_images_are_those_of_instructions(text: str, newline: str) -> None:
    assert list_base_images(text.replace("\n", newline)) == ["a"]


@pytest.mark.parametrize(
    "text",
    [
        "COPY \\\n --link a b\n",
        "copy --link=true\\\r\n a b\r\n",
        "# escape=`\nCOPY `\n # a comment\n --link a b\n",
    ],
)
def test_link_is_removed_from_any_line_of_an_instruction(text: str) -> None:
    assert adapt(text).removeprefix("# escape=`\n") == "COPY a b\n"


def test_a_here_document_is_not_adapted() -> None:
    text = "FROM a AS b\nCOPY <<END /Dockerfile\nCOPY --link a b\nONBUILD RUN true\nEND\n"
    assert adapt(text) == text
    assert adapt_dockerfile(text.encode(), "b", has_labels=True, marks_targets=False)[1] == ""
