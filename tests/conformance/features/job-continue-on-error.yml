# The run continues as if the job had succeeded.
# ends: a=failure b=success
# run: success
on: push
jobs:
  a: {runs-on: ubuntu-latest, continue-on-error: true, steps: [{run: exit 1}]}
  b: {needs: a, runs-on: ubuntu-latest, steps: [{run: "[ ${{ needs.a.result }} = success ]"}]}
