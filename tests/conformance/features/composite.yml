# Composite actions: inputs with defaults, outputs even after a failure, and a separate steps context.
on: push
jobs:
  a:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v4
      - {id: g, uses: ./greet, continue-on-error: true}
      - run: "[ \"${{ steps.g.outputs.said }}${{ steps.s.outputs.said }}\" = world ]"
