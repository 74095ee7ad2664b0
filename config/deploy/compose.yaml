# Three brokers on one machine, for development. docs/deploying.md describes them.
#
#   export QUIRE_JOIN_SECRET=$(openssl rand -hex 32)
#   docker compose --file config/deploy/compose.yaml up --detach
#
# Kafka's clients on the host use 127.0.0.1:9092, and those in other services use quire-1:19092. These listeners have no
# encryption and no login: everybody who reaches one is an administrator.
#
# With podman's netavark 1.4, name lookups can time out for half a minute after a container starts or stops, because the bridge's
# MAC address changes. To prevent that, set its current address: ip link set BRIDGE address ADDRESS
name: quire

x-broker: &broker
  image: quire
  pull_policy: never
  command: [broker, --data, /var/lib/quire, --members, "quire-1:9440,quire-2:9440,quire-3:9440"]
  read_only: true
  cap_drop: [ALL]
  security_opt: [no-new-privileges]
  mem_limit: 512m
  restart: unless-stopped

x-environment: &environment
  QUIRE_JOIN_SECRET: ${QUIRE_JOIN_SECRET:?set it to 32 or more random characters}
  QUIRE_KAFKA_LISTEN: host=0.0.0.0:9092,network=0.0.0.0:19092
  QUIRE_KAFKA_SECURITY: host=plaintext,network=plaintext
  # Optional: the bucket of docs/backups.md. The keys have names of their own, so that your shell's AWS keys are not passed on.
  QUIRE_ARCHIVE_URL: ${QUIRE_ARCHIVE_URL:-}
  QUIRE_ARCHIVE_ENDPOINT: ${QUIRE_ARCHIVE_ENDPOINT:-}
  QUIRE_ARCHIVE_REGION: ${QUIRE_ARCHIVE_REGION:-}
  AWS_ACCESS_KEY_ID: ${ARCHIVE_ACCESS_KEY_ID:-}
  AWS_SECRET_ACCESS_KEY: ${ARCHIVE_SECRET_ACCESS_KEY:-}

services:
  quire-1:
    <<: *broker
    environment:
      <<: *environment
      QUIRE_NETWORK_ADVERTISE: quire-1:9440
      QUIRE_KAFKA_ADVERTISE: host=127.0.0.1:9092
    ports: ["127.0.0.1:9092:9092"]
    volumes: ["quire-1:/var/lib/quire"]

  quire-2:
    <<: *broker
    environment:
      <<: *environment
      QUIRE_NETWORK_ADVERTISE: quire-2:9440
      QUIRE_KAFKA_ADVERTISE: host=127.0.0.1:9093
    ports: ["127.0.0.1:9093:9092"]
    volumes: ["quire-2:/var/lib/quire"]

  quire-3:
    <<: *broker
    environment:
      <<: *environment
      QUIRE_NETWORK_ADVERTISE: quire-3:9440
      QUIRE_KAFKA_ADVERTISE: host=127.0.0.1:9094
    ports: ["127.0.0.1:9094:9092"]
    volumes: ["quire-3:/var/lib/quire"]

  # Runs once the brokers are ready, and gives Kafka's clients their permissions. Other services wait for it with
  # `depends_on: {setup: {condition: service_completed_successfully}}`.
  setup:
    image: quire
    pull_policy: never
    command: [acl, add, anonymous, administer]
    read_only: true
    cap_drop: [ALL]
    healthcheck: {disable: true}
    volumes: ["quire-1:/var/lib/quire:ro"]
    depends_on:
      quire-1: {condition: service_healthy}
      quire-2: {condition: service_healthy}
      quire-3: {condition: service_healthy}

  # The web console, with an administrator's profile. It starts only when it is named, and its log has the link that signs in:
  # `docker compose up --detach console`, and then `docker compose logs console`.
  console:
    image: quire
    pull_policy: never
    profiles: [console]
    command: [console, --listen, "0.0.0.0:9640", --broker, "quire-1:9440,quire-2:9440,quire-3:9440"]
    read_only: true
    cap_drop: [ALL]
    security_opt: [no-new-privileges]
    healthcheck: {disable: true}
    ports: ["127.0.0.1:9640:9640"]
    volumes: ["quire-1:/var/lib/quire:ro"]
    depends_on:
      quire-1: {condition: service_healthy}

volumes:
  quire-1:
  quire-2:
  quire-3:
