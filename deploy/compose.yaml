# One broker and one worker for development: docker compose -f deploy/compose.yaml up
# There are no logins, so ports are published on loopback only.
name: flowlog

x-flowlog: &flowlog
  build:
    context: ..
    dockerfile: deploy/Dockerfile
  init: true
  restart: unless-stopped
  stop_grace_period: 60s

services:
  broker:
    <<: *flowlog
    command: [broker, --insecure, --data-dir, /var/lib/flowlog/data]
    environment:
      # Containers connect to broker:19092, and programs on the host to 127.0.0.1:9092.
      FLOWLOG_BROKER__LISTENERS: INSIDE://0.0.0.0:19092,OUTSIDE://0.0.0.0:9092
      FLOWLOG_BROKER__ADVERTISED_LISTENERS: INSIDE://broker:19092,OUTSIDE://127.0.0.1:9092
      FLOWLOG_BROKER__LISTENER_SECURITY_PROTOCOL_MAP: INSIDE:PLAINTEXT,OUTSIDE:PLAINTEXT
      FLOWLOG_BROKER__INTER_BROKER_LISTENER_NAME: INSIDE
    ports:
      - 127.0.0.1:9092:9092
    volumes:
      - broker:/var/lib/flowlog
    healthcheck:
      test: [CMD, flowlog, cluster, health, -b, "broker:19092"]
      interval: 10s
      timeout: 20s
      start_period: 5m

  worker:
    <<: *flowlog
    command: [worker, /app/wordcount.py, --insecure, --state-dir, /var/lib/flowlog/state, --http, "0.0.0.0:6066"]
    environment:
      FLOWLOG_BOOTSTRAP: broker:19092
      FLOWLOG_HTTP_ALLOW_HOSTS: worker
    depends_on:
      broker:
        condition: service_healthy
    ports:
      - 127.0.0.1:6066:6066
    volumes:
      - ../examples/wordcount.py:/app/wordcount.py:ro
      - worker:/var/lib/flowlog

volumes:
  broker:
  worker:
