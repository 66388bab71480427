services:
  database:
    image: ${POSTGRES_IMAGE:-postgres:17}
    environment: {POSTGRES_PASSWORD: test}
    ports: ["127.0.0.1:5432:5432"]
    healthcheck: {test: [CMD, pg_isready, --host, 127.0.0.1], interval: 1s, retries: 120}
  tests:
    build:
      context: .
      args: {POSTGRES_IMAGE: "${POSTGRES_IMAGE:-postgres:17}"}
    entrypoint: [sh, /test.sh]
    volumes: ["./test.sh:/test.sh:ro"]
    environment: {PGHOST: database, PGUSER: postgres, PGPASSWORD: test}
    depends_on: {database: {condition: service_healthy}}
