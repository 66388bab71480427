# Content written to GITHUB_STEP_SUMMARY is stored and displayed.
on: push
jobs:
  a: {runs-on: ubuntu-latest, steps: [{run: "echo '# All well' >>$GITHUB_STEP_SUMMARY"}]}
