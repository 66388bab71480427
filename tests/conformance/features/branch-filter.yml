# Branch, tag and path filters determine whether a push triggers the workflow.
on: {push: {branches: [release]}}
jobs:
  a: {runs-on: ubuntu-latest, steps: [{run: "true"}]}
