# The settings that both hosts share. The test passes names, addresses and directories in
# PATRONI_* environment variables.
scope: pair

etcd3:
  # Without this, Patroni reads the member list and also connects to the other host's member.
  use_proxies: true

watchdog:
  mode: "off"

bootstrap:
  dcs:
    # The shortest TTL that Patroni accepts. It requires loop_wait + 2 * retry_timeout <= ttl.
    ttl: 20
    loop_wait: 2
    retry_timeout: 9
    # The primary must keep its role by renewing its lease.
    failsafe_mode: false
    postgresql:
      # A killed primary may have WAL that the replica did not receive.
      use_pg_rewind: true
  initdb:
    - data-checksums
    - no-sync

postgresql:
  authentication:
    superuser:
      username: postgres
    replication:
      username: replicator
  pg_hba:
    - host all all 127.0.0.1/32 trust
    - host replication all 127.0.0.1/32 trust
  basebackup:
    checkpoint: fast
  parameters:
    # These two keep a killed server's files out of /tmp and /dev/shm.
    unix_socket_directories: ""
    dynamic_shared_memory_type: mmap
