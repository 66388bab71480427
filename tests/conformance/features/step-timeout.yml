# A step that times out fails; subsequent steps run only with `failure()` or `always()`.
# ends: a=failure b=success
on: push
jobs:
  a:
    runs-on: ubuntu-latest
    outputs: {saw: "${{ steps.s.outputs.saw }}"}
    steps:
      - {run: sleep 20, timeout-minutes: "${{ fromJSON('0.02') }}"}
      - {id: s, if: failure(), run: "echo saw=it >>$GITHUB_OUTPUT"}
  b: {needs: a, if: always(), runs-on: ubuntu-latest, steps: [{run: "[ ${{ needs.a.outputs.saw }} = it ]"}]}
