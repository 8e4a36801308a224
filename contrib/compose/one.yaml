# One member, for development. See docs/guides/compose.md.
name: quoin-one

services:
  etcd:
    image: ${QUOIN_IMAGE:?set QUOIN_IMAGE to a quoin image}
    command:
      - /usr/local/bin/etcd
      - --name=etcd
      - --data-dir=/var/lib/etcd/data
      - --listen-client-urls=http://0.0.0.0:2379
      - --advertise-client-urls=http://etcd:2379
    # There is no authentication, so the port is published only on the loopback address.
    ports: ["127.0.0.1:2379:2379"]
    volumes: ["etcd:/var/lib/etcd"]
    restart: unless-stopped
    healthcheck:
      test: [CMD, /usr/local/bin/etcdctl, endpoint, health]
      interval: 5s
      timeout: 10s
      start_period: 60s

volumes:
  etcd:
