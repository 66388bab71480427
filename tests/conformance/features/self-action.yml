# An action in the same repository is referenced by its path from the root, and needs no checkout.
on: push
jobs:
  a:
    runs-on: ubuntu-latest
    steps:
      - {id: g, uses: $/greet, continue-on-error: true}
      - run: "[ \"${{ steps.g.outputs.said }}$(ls)\" = world ]"
