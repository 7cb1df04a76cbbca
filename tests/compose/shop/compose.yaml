# The project of `scripts/soak compose`.
x-app: &app
  build:
    context: web
    args:
      BASE: localhost/python:soak
  environment:
    PGHOST: db
    PGUSER: data
    PGDATABASE: postgres
    PGPASSWORD: ${DB_PASSWORD:?}
    PGCONNECT_TIMEOUT: 3

services:
  proxy:
    image: ${IMAGES:?}/nginx:soak
    command: nginx -e stderr
    ports:
      - 8080:80
    volumes:
      - ./nginx.conf:/etc/nginx/nginx.conf:ro
    depends_on:
      web:
        condition: service_healthy

  web:
    <<: *app
    expose:
      - 8000
    healthcheck:
      test: [CMD, python3, -c, "import socket; socket.create_connection(('127.0.0.1', 8000))"]
      interval: 2s
    depends_on:
      migrate:
        condition: service_completed_successfully
      cache:
        condition: service_started

  migrate:
    <<: *app
    command: python3 app.py migrate
    depends_on:
      db:
        condition: service_healthy

  db:
    image: ${IMAGES:?}/postgresql:soak
    user: data
    command:
      - sh
      - -ec
      - |
        if [ ! -f "$$PGDATA/PG_VERSION" ]; then
          initdb --pwfile /run/secrets/db_password
          echo 'host all all all scram-sha-256' >>"$$PGDATA/pg_hba.conf"
        fi
        exec postgres -h '*' -k /tmp -c jit=off
    environment:
      PGDATA: /data/postgresql
    secrets:
      - db_password
    volumes:
      - rows:/data
    healthcheck:
      test: pg_isready -h 127.0.0.1 -d postgres
      interval: 2s

  cache:
    image: ${IMAGES:?}/redis:soak
    command: redis-server --protected-mode no --save ""

volumes:
  rows:

secrets:
  db_password:
    environment: DB_PASSWORD
