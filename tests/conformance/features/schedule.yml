# A schedule can have a time zone; `github.event.schedule` is its cron expression.
# event: schedule
on: {schedule: [{cron: "30 5 * * 1-5", timezone: Europe/Berlin}]}
jobs:
  a: {runs-on: ubuntu-latest, steps: [{run: "[ '${{ github.event.schedule }}' = '30 5 * * 1-5' ]"}]}
