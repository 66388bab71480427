# case() returns the value that follows the first true condition.
on: push
jobs:
  a: {runs-on: ubuntu-latest, steps: [{run: "[ ${{ case(false, 'a', true, 'b', 'c') }} = b ]"}]}
