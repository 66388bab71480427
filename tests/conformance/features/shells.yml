# Shells: bash (with pipefail only if specified explicitly), sh, python, pwsh, and any command with {0}.
on: push
jobs:
  a:
    runs-on: ubuntu-latest
    steps:
      - run: "false | true"
      - {shell: bash, continue-on-error: true, id: pipe, run: "false | true"}
      - run: "[ ${{ steps.pipe.outcome }} = failure ]"
      - {shell: python, run: "import sys; assert sys.argv[0].endswith('.py')"}
      - {shell: "env MORE=1 sh {0}", run: "[ $MORE = 1 ]"}
      - run: "if [ -t 0 ]; then exit 1; fi; [ -z \"$(cat)\" ]"
