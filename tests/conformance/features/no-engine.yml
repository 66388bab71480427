# A job or step that requires a container never runs without one.
# setting: COTERIE_CONTAINER_ENGINE=none
# ends: a=cancelled, b=cancelled
# run: failure
# shows: needs a container engine, but none is available
# hides: ran without
on: push
jobs:
  a: {runs-on: ubuntu-latest, container: "debian:12", steps: [{run: echo ran without}]}
  b: {runs-on: ubuntu-latest, services: {db: {image: postgres}}, steps: [{run: echo ran without}]}
