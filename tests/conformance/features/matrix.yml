# `exclude` matches partially; `include` extends every combination it does not conflict with, or else adds a new one.
on: push
jobs:
  cells:
    runs-on: ubuntu-latest
    strategy:
      matrix:
        os: [{name: a, n: 1}, {name: b, n: 2}]
        v: [1, 2]
        exclude: [{os: {name: b}, v: 2}]
        include: [{v: 1, more: x}, {os: {name: c}, v: 3}]
    steps:
      - run: echo '${{ matrix.os.name }}${{ matrix.v }}${{ matrix.more }}' >>$DIR/cells
  check: {needs: cells, runs-on: ubuntu-latest, steps: [{run: "[ \"$(sort $DIR/cells | xargs)\" = 'a1x a2 b1x c3' ]"}]}
