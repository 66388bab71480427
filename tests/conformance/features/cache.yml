# Later runs and jobs restore a saved cache by exact key or by key prefix.
on: push
jobs:
  a:
    runs-on: ubuntu-latest
    steps: [{uses: actions/cache@v4, with: {key: "k-${{ github.run_id }}-1", path: kept}}, {run: mkdir -p kept; echo 1 >kept/x}]
  b:
    needs: a
    runs-on: ubuntu-latest
    steps: [{id: c, uses: actions/cache/restore@v4, with: {key: other, restore-keys: "k-${{ github.run_id }}", path: kept}}, {run: "[ $(cat kept/x) = 1 ]"}]
