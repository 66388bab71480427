# `outcome` is the result before continue-on-error, `conclusion` after it; `if` reads both, even for skipped steps.
on: push
jobs:
  a:
    runs-on: ubuntu-latest
    steps:
      - {id: x, continue-on-error: true, run: exit 1}
      - {id: y, if: failure(), run: exit 1}
      - run: "[ '${{ steps.x.outcome }},${{ steps.x.conclusion }},${{ steps.y.outcome }}' = failure,success,skipped ]"
