# `make demo` runs this workflow on three machines, and kills one during `simulate`. Another continues from its state.
name: demo
on: [push, workflow_dispatch]

env:
  GREETING: hello

jobs:
  prepare:
    runs-on: ubuntu-latest
    outputs:
      files: ${{ steps.count.outputs.files }}
    steps:
      - uses: actions/checkout@v4
      - name: Count the files of the source tree
        id: count
        run: |
          files=$(find . -type f | wc -l)
          echo "$GREETING from a tree of $files files"
          echo "files=$files" >> "$GITHUB_OUTPUT"

  test:
    needs: prepare
    runs-on: ubuntu-latest
    strategy:
      matrix:
        part: [alpha, beta, gamma]
    steps:
      - uses: actions/checkout@v4
      - name: Test ${{ matrix.part }}
        run: |
          test "$(find . -type f | wc -l)" -eq ${{ needs.prepare.outputs.files }}
          for number in 1 2 3; do
            echo "${{ matrix.part }}: case $number passed"
            sleep 0.5
          done

  simulate:
    needs: prepare
    runs-on: ubuntu-latest
    outputs:
      result: ${{ steps.steps.outputs.result }}
    steps:
      - uses: coterie/state@v1
        with: {path: progress}
      - name: Take ten seconds
        id: steps
        run: |
          first=$(($(ls progress | wc -l) + 1))
          echo "starting at round $first"
          for number in $(seq $first 10); do
            touch progress/$number
            coterie state save
            echo "simulated $number of 10"
            sleep 1
          done
          echo "result=42" >> "$GITHUB_OUTPUT"

  report:
    needs: [prepare, test, simulate]
    if: ${{ success() && needs.simulate.outputs.result == '42' }}
    runs-on: ubuntu-latest
    steps:
      - name: Report
        run: |
          echo "${{ needs.prepare.outputs.files }} files, the simulation says ${{ needs.simulate.outputs.result }}"
          echo "## All parts passed" >> "$GITHUB_STEP_SUMMARY"
