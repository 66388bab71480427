# A job waits only for its own needs.
on: push
jobs:
  slow: {runs-on: ubuntu-latest, steps: [{run: "for i in $(seq 100); do [ -e $DIR/b ] && exit; sleep 0.1; done; exit 1"}]}
  a: {runs-on: ubuntu-latest, steps: [{run: "true"}]}
  b: {needs: a, runs-on: ubuntu-latest, steps: [{run: touch $DIR/b}]}
