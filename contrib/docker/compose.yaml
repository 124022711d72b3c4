# Three nodes on one machine; `--profile more` adds a fourth. See docs/operations/compose.md.
# After a change, restart the nodes in turn: a plain `docker compose up` replaces all of them at once.
x-options: &options
  KVNODE_ADDR: 0.0.0.0:8001
  KVNODE_HTTP: 0.0.0.0:8101
  KVNODE_PEERS: node-1:8001,node-2:8001,node-3:8001
  KVNODE_JOIN: # from .env, after the bootstrap
  KVNODE_CERT: /run/secrets/node.pem
  KVNODE_DATA_DIR: /var/lib/kvtwist

x-node: &node
  image: kvtwist:0.12.0
  entrypoint: [env, --ignore-signal=HUP, twistd, --nodaemon, kvnode]
  init: true # as PID 1, a node would ignore SIGTERM while it starts
  restart: unless-stopped
  stop_grace_period: 30s
  healthcheck:
    test:
      - CMD
      - python
      - -c
      - from urllib.request import urlopen; urlopen("http://127.0.0.1:8101/health/ready?caught-up")
    interval: 5s
    start_period: 1h # to catch up; the first success ends it

services:
  node-1:
    <<: *node
    environment:
      <<: *options
      KVNODE_ADVERTISE: node-1:8001
    secrets: [{ source: node-1, target: node.pem }]
    volumes: ["node-1:/var/lib/kvtwist"]
  node-2:
    <<: *node
    environment:
      <<: *options
      KVNODE_ADVERTISE: node-2:8001
    secrets: [{ source: node-2, target: node.pem }]
    volumes: ["node-2:/var/lib/kvtwist"]
  node-3:
    <<: *node
    environment:
      <<: *options
      KVNODE_ADVERTISE: node-3:8001
    secrets: [{ source: node-3, target: node.pem }]
    volumes: ["node-3:/var/lib/kvtwist"]
  node-4:
    <<: *node
    profiles: [more]
    environment:
      <<: *options
      KVNODE_ADVERTISE: node-4:8001
    secrets: [{ source: node-4, target: node.pem }]
    volumes: ["node-4:/var/lib/kvtwist"]

secrets:
  node-1: { file: node-1.pem }
  node-2: { file: node-2.pem }
  node-3: { file: node-3.pem }
  node-4: { file: node-4.pem }

volumes:
  node-1:
  node-2:
  node-3:
  node-4:
