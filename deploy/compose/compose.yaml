# A local trial: Kagami mirrors every topic of an Apache Kafka broker, and Prometheus and Grafana monitor it.
# Nothing is encrypted or authenticated, so the ports are published only on the loopback interface.
name: kagami

services:
  source:
    image: apache/kafka:4.1.0
    ports: ["127.0.0.1:9092:9092"]
    environment:
      KAFKA_NODE_ID: "1"
      KAFKA_PROCESS_ROLES: broker,controller
      KAFKA_LISTENERS: HOST://:9092,INTERNAL://:19092,CONTROLLER://:9093
      KAFKA_ADVERTISED_LISTENERS: HOST://localhost:9092,INTERNAL://source:19092
      KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: HOST:PLAINTEXT,INTERNAL:PLAINTEXT,CONTROLLER:PLAINTEXT
      KAFKA_INTER_BROKER_LISTENER_NAME: INTERNAL
      KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
      KAFKA_CONTROLLER_QUORUM_VOTERS: 1@localhost:9093
      KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR: "1"
      KAFKA_TRANSACTION_STATE_LOG_REPLICATION_FACTOR: "1"
      KAFKA_TRANSACTION_STATE_LOG_MIN_ISR: "1"
    healthcheck:
      test: [CMD, /opt/kafka/bin/kafka-topics.sh, --bootstrap-server, "localhost:9092", --list]
      interval: 10s
      start_period: 60s

  kagami:
    image: kagami:latest # from `make image`
    pull_policy: never
    command: [server, --mirror-from, "source:19092"]
    depends_on:
      source: {condition: service_healthy}
    ports: ["127.0.0.1:9094:9094", "127.0.0.1:9644:9644"]
    environment:
      KAGAMI_LISTENERS: HOST://:9094,INTERNAL://:19094
      KAGAMI_ADVERTISED_LISTENERS: HOST://localhost:9094,INTERNAL://kagami:19094
      KAGAMI_LISTENER_SECURITY_PROTOCOL_MAP: HOST:PLAINTEXT,INTERNAL:PLAINTEXT
      KAGAMI_ADMIN_LISTEN: 0.0.0.0:9644
      KAGAMI_ADMIN_ALLOW_CLEAR: "true"
      KAGAMI_ADMIN_ALLOW_ANONYMOUS: "true"
    volumes: ["data:/var/lib/kagami"]
    read_only: true
    stop_grace_period: 60s

  prometheus:
    image: prom/prometheus:v3.5.0
    ports: ["127.0.0.1:9090:9090"]
    volumes:
      - ./prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ../prometheus/alerts.yml:/etc/prometheus/alerts.yml:ro

  grafana:
    image: grafana/grafana:12.1.0
    ports: ["127.0.0.1:3000:3000"]
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/kagami.json
    volumes:
      - ./grafana-datasource.yml:/etc/grafana/provisioning/datasources/prometheus.yml:ro
      - ../grafana/kagami.json:/etc/grafana/kagami.json:ro

volumes:
  data:
