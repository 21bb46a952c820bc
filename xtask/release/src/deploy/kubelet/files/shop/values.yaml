clients: true
etcd: {enabled: true}
externalEtcd: {host: [], existingSecret: "", secretPasswordKey: ""}
