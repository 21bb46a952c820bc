# Three Quorate nodes on one machine, for clients at 127.0.0.1:2379, :22379 and :32379:
#
#   docker compose -f compose.yaml up --wait
#
# The nodes take etcd's variables. They have neither TLS nor users, so their ports are published
# only on loopback.

name: quorate

x-node: &node
  image: ${QUORATE_IMAGE:-quorate:0.5.0}
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  healthcheck:
    # This read needs a quorum, but no login, so it also works once you enable authentication.
    test: [CMD, kv-cli, auth, status]
    interval: 5s
    timeout: 10s
    start_period: 1m

x-environment: &environment
  ETCD_INITIAL_CLUSTER: kv1=http://kv1:2380,kv2=http://kv2:2380,kv3=http://kv3:2380
  ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
  ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
  ETCD_DATA_DIR: /var/lib/etcd
  ETCD_AUTO_COMPACTION_RETENTION: 24h
  # Each node records here that it is a member, so that three lost volumes bootstrap no empty
  # cluster. 'docker compose down --volumes' deletes the records too.
  XDG_STATE_HOME: /var/lib/records

services:
  kv1:
    <<: *node
    environment:
      <<: *environment
      ETCD_NAME: kv1
      ETCD_ADVERTISE_CLIENT_URLS: http://kv1:2379
    ports: ["127.0.0.1:2379:2379"]
    volumes: ["kv1:/var/lib/etcd", "records:/var/lib/records"]
  kv2:
    <<: *node
    environment:
      <<: *environment
      ETCD_NAME: kv2
      ETCD_ADVERTISE_CLIENT_URLS: http://kv2:2379
    ports: ["127.0.0.1:22379:2379"]
    volumes: ["kv2:/var/lib/etcd", "records:/var/lib/records"]
  kv3:
    <<: *node
    environment:
      <<: *environment
      ETCD_NAME: kv3
      ETCD_ADVERTISE_CLIENT_URLS: http://kv3:2379
    ports: ["127.0.0.1:32379:2379"]
    volumes: ["kv3:/var/lib/etcd", "records:/var/lib/records"]

volumes:
  kv1:
  kv2:
  kv3:
  records:
