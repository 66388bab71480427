# Run, job and step names can contain expressions.
run-name: Push by ${{ github.actor }}
on: push
jobs:
  a: {name: "Job of ${{ github.ref_name }}", runs-on: ubuntu-latest, steps: [{name: "Step ${{ github.job }}", run: "true"}]}
