# Builds a release, waits for approval, and deploys it. If verification fails, the deployment is rolled back.
coterie: 1
name: Release with an approval

steps:
  build:
    type: shell
    run: |
      date -u +%Y.%m.%d
    timeout: 10m

  approve:
    type: input
    needs: build
    prompt: Release ${{ steps.build.result }}?
    deadline: 1d
    on_deadline: default
    fields:
      - {name: release, type: boolean, label: Release it, default: false}
      - {name: where, type: choice, options: [staging, live], default: staging}
      - {name: notes, type: text, label: Notes for the changelog}

  decide:
    type: conditional
    needs: approve
    branches:
      - name: yes
        if: steps.approve.result.release
        then: [deploy]
      - name: no
        then: [leave]

  deploy:
    type: shell
    needs: [build, approve]
    run: echo "deploying $VERSION to $WHERE"
    env:
      VERSION: ${{ steps.build.result }}
      WHERE: ${{ steps.approve.result.where }}
    key: deploy
    retry: {max_attempts: 3, base_delay: 5s}
    compensate:
      type: shell
      run: echo "taking $VERSION back"
      env:
        VERSION: ${{ steps.build.result }}

  settle:
    type: wait
    needs: deploy
    seconds: 2

  verify:
    type: shell
    needs: settle
    run: "true"
    timeout: 1m

  leave:
    type: output
    values: {released: false}

  done:
    type: output
    needs: [verify, leave]
    values:
      released: ${{ steps.verify.state == 'completed' }}
      where: ${{ steps.approve.result.where }}
