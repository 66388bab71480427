# The first matrix job to fail cancels the others, unless fail-fast is false.
# ends: cell (1)=failure cell (2)=cancelled free (1)=failure free (2)=success
on: push
jobs:
  cell:
    runs-on: ubuntu-latest
    strategy: {matrix: {n: [1, 2]}}
    steps: [{run: "if [ ${{ matrix.n }} = 1 ]; then until [ -e $DIR/2 ]; do sleep 0.1; done; exit 1; fi; touch $DIR/2; sleep 20"}]
  free:
    runs-on: ubuntu-latest
    strategy: {fail-fast: false, matrix: {n: [1, 2]}}
    steps: [{run: "[ ${{ matrix.n }} = 2 ]"}]
