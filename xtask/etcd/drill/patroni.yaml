# The template for the configuration of one Patroni. The timeouts are Patroni's defaults.
scope: drill
name: "{{.Name}}"

etcd3:
  hosts: "{{.Endpoints}}"
{{- range $name, $value := .Security}}
  {{$name}}: "{{$value}}"
{{- end}}

restapi:
  listen: "{{.Host}}:8008"
  connect_address: "{{.Host}}:8008"

bootstrap:
  dcs:
    ttl: {{.TTLSeconds}}
    loop_wait: 10
    retry_timeout: 10
  initdb: [no-sync]

postgresql:
  listen: "{{.Host}}:5432"
  connect_address: "{{.Host}}:5432"
  bin_dir: "{{.BinDir}}"
  data_dir: "{{.Home}}/data"
  pgpass: "{{.Home}}/pgpass"
  authentication:
    superuser: {username: postgres}
    replication: {username: replicator}
  pg_hba:
    - host all all 127.0.0.0/8 trust
    - host replication all 127.0.0.0/8 trust
  basebackup: {checkpoint: fast}
  parameters:
    # A write must not wait for the disk, which the members of the store keep busy.
    fsync: "off"
    # Leave nothing behind in /run or /dev/shm.
    unix_socket_directories: ""
    dynamic_shared_memory_type: mmap

# A watchdog device would reset the real machine.
watchdog:
  mode: "off"
