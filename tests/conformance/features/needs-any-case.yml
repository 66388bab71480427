# Job IDs are case-insensitive.
on: push
jobs:
  Build: {runs-on: ubuntu-latest, outputs: {X: "1"}, steps: [{run: "true"}]}
  test: {needs: BUILD, runs-on: ubuntu-latest, steps: [{run: "[ ${{ needs.build.outputs.x }} = 1 ]"}]}
