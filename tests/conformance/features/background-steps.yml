# A step can run in the background, and can later be awaited or cancelled.
on: push
jobs:
  a:
    runs-on: ubuntu-latest
    steps:
      - {id: server, background: true, run: "until [ -e $DIR/go ]; do sleep 0.1; done; touch $DIR/done"}
      - run: touch $DIR/go
      - wait: server
      - run: test -e $DIR/done
