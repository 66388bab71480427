# A job starts when its needs finish. It is skipped if one failed or was skipped, unless its `if` overrides that.
# ends: broken=failure follower=skipped next=skipped tidy=success alarm=success
on: push
jobs:
  broken: {runs-on: ubuntu-latest, steps: [{run: exit 3}]}
  follower: {needs: broken, runs-on: ubuntu-latest, steps: [{run: "true"}]}
  next: {needs: follower, runs-on: ubuntu-latest, steps: [{run: "true"}]}
  tidy: {needs: next, if: always(), runs-on: ubuntu-latest, steps: [{run: "[ ${{ needs.next.result }} = skipped ]"}]}
  alarm: {needs: next, if: failure(), runs-on: ubuntu-latest, steps: [{run: "true"}]}
