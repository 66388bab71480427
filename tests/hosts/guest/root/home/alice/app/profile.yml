on: push
jobs:
  test:
    runs-on: ubuntu-latest
    steps:
      - run: echo "profile=$(cat /proc/self/attr/current)"
