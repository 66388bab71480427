# The commit is checked out as a git repository with its history, including uncommitted changes.
on: push
jobs:
  a:
    runs-on: ubuntu-latest
    steps:
      - {uses: actions/checkout@v4, with: {path: sub, fetch-depth: 0}}
      - {working-directory: sub, run: "test -e new.txt && test -e greet/action.yml && [ $(git rev-parse HEAD) = $GITHUB_SHA ]"}
