name: Deploy
on: {push: {branches: [main]}}
permissions: {contents: read}
env:
  POSTGRES_IMAGE: ${{ vars.POSTGRES_IMAGE || 'postgres:17' }}
  IMAGE: ${{ vars.IMAGE }}

jobs:
  test:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v5
      - run: docker compose run --build --rm -T tests

  image:
    needs: test
    runs-on: ubuntu-latest
    outputs:
      digest: ${{ steps.build.outputs.digest }}
    steps:
      - uses: actions/checkout@v5
      - name: Log in to the registry
        run: printenv PASSWORD | docker login --username "$USERNAME" --password-stdin "${IMAGE%%/*}"
        env:
          USERNAME: ${{ vars.REGISTRY_USER }}
          PASSWORD: ${{ secrets.REGISTRY_PASSWORD }}
      - uses: docker/setup-buildx-action@v3
      - id: build
        uses: docker/build-push-action@v6
        with:
          context: .
          build-args: POSTGRES_IMAGE=${{ env.POSTGRES_IMAGE }}
          tags: ${{ env.IMAGE }}:${{ github.sha }}
          push: true

  deploy:
    needs: image
    runs-on: ubuntu-latest
    environment: production
    permissions: {id-token: write}
    defaults: {run: {shell: bash}}
    steps:
      - name: Get the SSH key from Vault
        run: |
          call() { curl --silent --show-error --fail "$@"; }
          token=$(
            call --header "Authorization: Bearer $ACTIONS_ID_TOKEN_REQUEST_TOKEN" "$ACTIONS_ID_TOKEN_REQUEST_URL&audience=vault" |
              jq '{role: env.VAULT_ROLE, jwt: .value}' |
              call --data @- "$VAULT_ADDR/v1/auth/jwt/login" | jq --raw-output .auth.client_token
          )
          echo "::add-mask::$token"
          secret=$(call --header "X-Vault-Token: $token" "$VAULT_ADDR/v1/secret/data/$VAULT_ROLE")
          umask 077 && mkdir -p ~/.ssh
          jq --raw-output .data.data.ssh_key <<<"$secret" >~/.ssh/id_ed25519
          jq --raw-output .data.data.known_hosts <<<"$secret" >~/.ssh/known_hosts
        env:
          VAULT_ADDR: ${{ vars.VAULT_ADDR }}
          VAULT_ROLE: ${{ vars.VAULT_ROLE }}
      - name: Run the new image on the server
        run: ssh -o BatchMode=yes "$SERVER" docker run --rm --env-file guestbook.env "$IMAGE@$DIGEST" migrate
        env:
          SERVER: ${{ vars.SERVER }}
          DIGEST: ${{ needs.image.outputs.digest }}
