# A job condition can read github, inputs, vars and needs; without a status function, success() is implied.
# ends: no=skipped yes=success bad=failure after=skipped
on: push
jobs:
  no: {if: github.event_name == 'release', runs-on: ubuntu-latest, steps: [{run: "true"}]}
  yes: {if: "github.event_name == 'PUSH'", runs-on: ubuntu-latest, steps: [{run: "true"}]}
  bad: {runs-on: ubuntu-latest, steps: [{run: exit 1}]}
  after: {needs: bad, if: "true", runs-on: ubuntu-latest, steps: [{run: "true"}]}
