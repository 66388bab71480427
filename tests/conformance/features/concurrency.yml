# One job per group runs and one is pending; a newer job replaces the pending one.
# ends: a=success b=cancelled c=success
# run: cancelled
on: push
jobs:
  a: {runs-on: ubuntu-latest, concurrency: deploy, steps: [{run: "until [ -e $DIR/c ]; do sleep 0.1; done"}]}
  first: {runs-on: ubuntu-latest, steps: [{run: sleep 0.5}]}
  b: {needs: first, runs-on: ubuntu-latest, concurrency: deploy, steps: [{run: "true"}]}
  second: {needs: first, runs-on: ubuntu-latest, steps: [{run: sleep 0.5}]}
  c: {needs: second, runs-on: ubuntu-latest, concurrency: Deploy, steps: [{run: "true"}]}
  third: {needs: second, runs-on: ubuntu-latest, steps: [{run: "sleep 0.5; touch $DIR/c"}]}
