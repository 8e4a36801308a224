# Three members on autopilot. See docs/guides/compose.md.
name: quoin-three

x-member: &member
  image: ${QUOIN_IMAGE:?set QUOIN_IMAGE to a quoin image}
  environment:
    ETCD_DATA_DIR: /var/lib/etcd/data
    ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
    ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
    ETCD_INITIAL_CLUSTER_TOKEN: quoin-three
    ETCD_AUTOPILOT_SIZE: "3"
    # These two suit a development cluster: no peer TLS, and empty volumes start a new cluster.
    ETCD_AUTOPILOT_INSECURE: "true"
    ETCD_FOUND_ONCE: "false"
    ETCD_AUTOPILOT_PEERS: http://etcd1:2380,http://etcd2:2380,http://etcd3:2380
  restart: unless-stopped
  healthcheck:
    test: [CMD, /usr/local/bin/etcdctl, endpoint, health]
    interval: 5s
    timeout: 10s
    start_period: 60s

# There is no authentication, so the ports are published only on the loopback address.
services:
  etcd1:
    <<: *member
    command:
      - /usr/local/bin/etcd
      - --name=etcd1
      - --advertise-client-urls=http://etcd1:2379
      - --initial-advertise-peer-urls=http://etcd1:2380
    ports: ["127.0.0.1:12379:2379"]
    volumes: ["etcd1:/var/lib/etcd"]
  etcd2:
    <<: *member
    command:
      - /usr/local/bin/etcd
      - --name=etcd2
      - --advertise-client-urls=http://etcd2:2379
      - --initial-advertise-peer-urls=http://etcd2:2380
    ports: ["127.0.0.1:22379:2379"]
    volumes: ["etcd2:/var/lib/etcd"]
  etcd3:
    <<: *member
    command:
      - /usr/local/bin/etcd
      - --name=etcd3
      - --advertise-client-urls=http://etcd3:2379
      - --initial-advertise-peer-urls=http://etcd3:2380
    ports: ["127.0.0.1:32379:2379"]
    volumes: ["etcd3:/var/lib/etcd"]

volumes:
  etcd1:
  etcd2:
  etcd3:
