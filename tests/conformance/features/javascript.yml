# JavaScript actions: pre, main and post, with saved state. They use the machine's installed Node.js.
# needs: node
on: push
jobs:
  a:
    runs-on: ubuntu-latest
    steps:
      - run: |
          mkdir js; echo "runs: {using: node20, main: m.js, post: p.js}" >js/action.yml
          echo "require('fs').appendFileSync(process.env.GITHUB_STATE, 's=kept\n')" >js/m.js
          echo "require('fs').writeFileSync(process.env.DIR + '/post', process.env.STATE_s)" >js/p.js
      - uses: ./js
  b: {needs: a, runs-on: ubuntu-latest, steps: [{run: "[ $(cat $DIR/post) = kept ]"}]}
