# Processes that a job leaves running are terminated when it ends.
on: push
jobs:
  a: {runs-on: ubuntu-latest, steps: [{run: "setsid sh -c 'sleep 1; touch $DIR/orphan' >/dev/null 2>&1 & sleep 0.3"}]}
  b: {needs: a, runs-on: ubuntu-latest, steps: [{run: "sleep 1.5; [ ! -e $DIR/orphan ]"}]}
