# A job that times out is cancelled; steps with `always()` still run.
# ends: a=cancelled b=success
# run: cancelled
on: push
jobs:
  a:
    runs-on: ubuntu-latest
    timeout-minutes: ${{ fromJSON('0.02') }}
    steps: [{run: sleep 20}, {if: always(), run: touch $DIR/tidied}]
  b: {needs: a, if: always(), runs-on: ubuntu-latest, steps: [{run: "[ ${{ needs.a.result }} = cancelled ] && [ -e $DIR/tidied ]"}]}
