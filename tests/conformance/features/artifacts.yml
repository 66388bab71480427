# Artifacts pass files between jobs.
on: push
jobs:
  a:
    runs-on: ubuntu-latest
    steps: [{run: "mkdir out; echo 1 >out/x; echo 2 >out/y"}, {uses: actions/upload-artifact@v4, with: {name: n, path: "out\n!out/y"}}]
  b:
    needs: a
    runs-on: ubuntu-latest
    steps: [{uses: actions/download-artifact@v4, with: {name: n, path: in}}, {run: "[ \"$(ls in)\" = x ]"}]
