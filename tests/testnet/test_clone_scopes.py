"""Rules that are set with `--repository .` in the clone of an added repository protect its pushes."""

import json

import pytest

from support.guide_repository import start_in_added_clone
from support.manual import open_reader

pytestmark = pytest.mark.daemons


def test_rules_for_a_clone_protect_the_added_repository(tmp_path_factory: pytest.TempPathFactory) -> None:
    with open_reader(tmp_path_factory.mktemp("clone")) as reader:
        home = start_in_added_clone(reader, "office")

        def run(command: str, expected: str = "") -> str:
            return reader.run("office", f"coterie {command}", expected)

        def list_shared() -> list[tuple[str, list[str], int]]:
            environments = json.loads(run("environment list --json"))["environments"]
            shared = (rules for rules in environments if rules["is_shared"])
            return [(rules["repository"], rules["branches"], len(rules["approvers"])) for rules in shared]

        origin = str(home / "shop.git")
        document = json.loads(run("environment set prod -r . --branch main --json"))
        assert (document["repository"], document["is_shared"]) == (str(home / "shop"), False)
        assert list_shared() == [(origin, ["main"], 0)]
        name = json.loads(run("status --json"))["name"]
        run(f"environment set prod -r . --approver {name}", "shared: the rules apply")
        assert list_shared() == [(origin, [], 1)]

        # Rules that were set for the repository itself are never replaced through a clone.
        run("environment set prod -r shop --branch stable")
        run("environment set prod -r . --branch main", "but not to pushes")
        refusal = reader.get_machine("office").run("coterie environment set prod -r . --protected")
        assert (refusal.returncode, f"--repository {origin}" in refusal.stderr) == (2, True)
        run("environment remove prod -r .", f"coterie environment remove prod --repository {origin}")
        assert list_shared() == [(origin, ["stable"], 0)]

        reader.run("office", "echo value | coterie secret set KEY -r shop", "shared: every run")
