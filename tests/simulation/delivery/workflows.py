"""The workflows of the model repository. Environments are protected, because the repository is added."""

from typing import Final

from simulation.delivery.forge import MAIN

DEPLOYMENT_JOB: Final = "deploy"
RELEASE: Final = "refs/heads/release"
IGNORED: Final = "refs/heads/archive/"
"""The prefix of the branches that start no workflow."""

_JOB: Final = "runs-on: ubuntu-latest, steps: [{run: make}]"
WORKFLOWS: Final = {
    "ci": f"""
on: {{push: {{branches-ignore: ['archive/**']}}, pull_request: null, delete: null}}
jobs:
  test: {{{_JOB}}}
""",
    "production": f"""
on: {{push: {{branches: [main, release]}}}}
jobs:
  build: {{{_JOB}}}
  deploy: {{needs: build, environment: production, concurrency: production, {_JOB}}}
""",
    "staging": f"""
on: {{push: {{branches: [main]}}, pull_request: null}}
jobs:
  build: {{{_JOB}}}
  deploy: {{needs: build, environment: staging, {_JOB}}}
""",
    "follower": f"""
on: {{workflow_run: {{workflows: [ci], types: [completed], branches: [main]}}}}
concurrency: pages
jobs:
  deploy: {{environment: pages, {_JOB}}}
""",
    "publish": f"""
on: {{release: {{types: [published]}}}}
jobs:
  deploy: {{environment: registry, {_JOB}}}
""",
    "manual": f"""
on: {{workflow_dispatch: {{inputs: {{request: {{type: string}}}}}}}}
jobs:
  deploy: {{environment: staging, {_JOB}}}
""",
    "periodic": f"""
on: {{schedule: [{{cron: '* * * * *'}}]}}
jobs:
  deploy: {{environment: staging, {_JOB}}}
""",
}


def build_files(names: tuple[str, ...]) -> dict[str, str]:
    return {f".github/workflows/{name}.yml": f"name: {name}{WORKFLOWS[name]}" for name in names}


def list_expected_workflows(subject: str) -> tuple[str, ...]:
    """Return the workflows that a change of a ref, pull request or release starts."""
    if subject.startswith("pull/"):
        return "ci", "staging"
    if subject.startswith("release/"):
        return ("publish",)
    if subject.startswith((IGNORED, "refs/tags/")):
        return ()
    return {MAIN: ("ci", "production", "staging", "follower"), RELEASE: ("ci", "production")}.get(subject, ("ci",))
