# A job runs on a worker that has all of its labels.
# ends: here=success elsewhere=cancelled
on: push
jobs:
  here: {runs-on: [self-hosted, linux], steps: [{run: "true"}]}
  elsewhere: {runs-on: windows-latest, steps: [{run: "true"}]}
