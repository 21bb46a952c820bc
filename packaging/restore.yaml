# Restores a backup into the first volume of the Helm release 'kv' in the namespace 'storage'. Follow
# "Restore a Helm release" in docs/repair/restore.md, and adapt the marked lines.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-kv-quorate-0 # adapt: the release
  labels:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: kv # adapt: the release
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 8Gi # adapt: storage.size; for storage.className, add storageClassName to spec
---
apiVersion: v1
kind: Pod
metadata:
  name: restore
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  enableServiceLinks: false
  securityContext:
    runAsNonRoot: true
    runAsUser: 65532 # adapt this line and the next two: podSecurityContext
    runAsGroup: 65532
    fsGroup: 65532
    seccompProfile:
      type: RuntimeDefault
  initContainers:
    # 'kubectl cp' needs tar, which Quorate's image does not have.
    - name: upload
      image: busybox:stable
      command: [sh, -c, "until [ -e /backup/complete ]; do sleep 1; done"]
      securityContext:
        allowPrivilegeEscalation: false
        capabilities:
          drop: [ALL]
      volumeMounts:
        - name: backup
          mountPath: /backup
  containers:
    - name: restore
      image: quorate:0.5.0 # adapt: the image
      command:
        - kv-server
        - restore
        - --snapshot=/backup/snapshot
        - --data-dir=/var/lib/quorate/data
        # Only the first pod, which the others join.
        - --cluster=kv-quorate-0.kv-quorate-peers.storage.svc.cluster.local:2380 # adapt: its name
      securityContext:
        allowPrivilegeEscalation: false
        capabilities:
          drop: [ALL]
      volumeMounts:
        - name: data
          mountPath: /var/lib/quorate
        - name: backup
          mountPath: /backup
  volumes:
    - name: data
      persistentVolumeClaim:
        claimName: data-kv-quorate-0 # adapt: the release
    - name: backup
      emptyDir: {}
