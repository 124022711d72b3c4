# Adds a daily backup to compose.yaml, and keeps seven. See docs/operations/compose.md.
services:
  backup:
    image: kvtwist:0.12.0
    init: true
    restart: unless-stopped
    read_only: true
    entrypoint: [kvcli, backup, --every=1d, --keep=7, /var/lib/kvtwist]
    environment:
      KVTWIST_PEERS: node-1:8001,node-2:8001,node-3:8001
      KVTWIST_CERT: /run/secrets/backup.pem
    secrets: [backup.pem]
    volumes: ["./backups:/var/lib/kvtwist"] # no volume: a restore deletes those

secrets:
  backup.pem: { file: backup.pem }
