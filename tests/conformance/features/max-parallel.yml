# At most `max-parallel` matrix jobs run at a time.
on: push
jobs:
  cell:
    runs-on: ubuntu-latest
    strategy: {max-parallel: 1, matrix: {n: [1, 2, 3]}}
    steps: [{run: "mkdir $DIR/only; sleep 0.2; rmdir $DIR/only"}]
