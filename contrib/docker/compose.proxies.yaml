# Adds both proxies to compose.yaml. See docs/operations/proxies.md.
x-proxy: &proxy
  image: kvtwist:0.12.0
  init: true
  restart: unless-stopped
  read_only: true
  mem_limit: 1g
  healthcheck:
    test:
      - CMD
      - python
      - -c
      - from urllib.request import urlopen; urlopen("http://127.0.0.1:8101/health/ready")
    interval: 5s
    start_period: 30s

services:
  kvhttp:
    <<: *proxy
    entrypoint: [env, --ignore-signal=HUP, twistd, --nodaemon, kvhttp]
    environment:
      KVHTTP_ADDR: 0.0.0.0:8500
      KVHTTP_HTTP: 0.0.0.0:8101
      KVHTTP_PEERS: node-1:8001,node-2:8001,node-3:8001
      KVHTTP_CERT: /run/secrets/kvhttp.pem
      KVHTTP_TLS_CERT: /run/secrets/kvhttp-tls.pem
      KVHTTP_TOKEN_FILE: /run/secrets/kvhttp.secret
    secrets: [kvhttp.pem, kvhttp-tls.pem, kvhttp.secret]
    ports: ["127.0.0.1:8500:8500"]
  kvredis:
    <<: *proxy
    entrypoint: [env, --ignore-signal=HUP, twistd, --nodaemon, kvredis]
    environment:
      KVREDIS_ADDR: 0.0.0.0:6379
      KVREDIS_HTTP: 0.0.0.0:8101
      KVREDIS_PEERS: node-1:8001,node-2:8001,node-3:8001
      KVREDIS_CERT: /run/secrets/kvredis.pem
      KVREDIS_TLS_CERT: /run/secrets/kvredis-tls.pem
      KVREDIS_PASSWORD_FILE: /run/secrets/kvredis.secret
    secrets: [kvredis.pem, kvredis-tls.pem, kvredis.secret]
    ports: ["127.0.0.1:6379:6379"]

secrets:
  kvhttp.pem: { file: kvhttp.pem }
  kvhttp-tls.pem: { file: kvhttp-tls.pem }
  kvhttp.secret: { file: kvhttp.secret }
  kvredis.pem: { file: kvredis.pem }
  kvredis-tls.pem: { file: kvredis-tls.pem }
  kvredis.secret: { file: kvredis.secret }
