{{- if .Values.etcd.enabled }}
{{- $labels := dict "app.kubernetes.io/name" "etcd" "app.kubernetes.io/instance" "shop" "app.kubernetes.io/component" "etcd" | toJson }}
{{- $domain := "shop-etcd-headless.shop.svc.cluster.local" }}
apiVersion: v1
kind: Secret
metadata: {name: shop-etcd}
stringData: {etcd-root-password: secret, key: signs-the-tokens}
---
apiVersion: v1
kind: Service
metadata: {name: shop-etcd}
spec:
  selector: {{ $labels }}
  ports: [{name: client, port: 2379, targetPort: client}, {name: peer, port: 2380, targetPort: peer}]
---
apiVersion: v1
kind: Service
metadata: {name: shop-etcd-headless}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{ $labels }}
  ports: [{name: client, port: 2379, targetPort: client}, {name: peer, port: 2380, targetPort: peer}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: shop-etcd}
spec:
  serviceName: shop-etcd-headless
  replicas: 3
  podManagementPolicy: Parallel
  selector: {matchLabels: {{ $labels }}}
  template:
    metadata: {labels: {{ $labels }}}
    spec:
      securityContext:
        runAsNonRoot: true
        runAsUser: 1001
        fsGroup: 1001
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: etcd
          image: tools:1
          command:
            - etcd
            - --name=$(POD)
            - --data-dir=/bitnami/etcd/data
            - --auth-token=jwt,priv-key=/token/key,sign-method=HS256,ttl=10m
            - --listen-client-urls=http://0.0.0.0:2379
            - --listen-peer-urls=http://0.0.0.0:2380
            - --advertise-client-urls=http://$(POD).{{ $domain }}:2379,http://shop-etcd.shop.svc.cluster.local:2379
            - --initial-advertise-peer-urls=http://$(POD).{{ $domain }}:2380
            - --initial-cluster={{ range until 3 }}{{ if . }},{{ end }}shop-etcd-{{ . }}=http://shop-etcd-{{ . }}.{{ $domain }}:2380{{ end }}
          env: [{name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}]
          ports: [{name: client, containerPort: 2379}, {name: peer, containerPort: 2380}]
          # Like Bitnami's probe, this one fails during a freeze. It does so much sooner.
          readinessProbe:
            httpGet: {path: /health, port: client}
            periodSeconds: 1
            timeoutSeconds: 5
            failureThreshold: 1
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          volumeMounts: [{name: data, mountPath: /bitnami/etcd}, {name: token, mountPath: /token}]
      volumes: [{name: token, secret: {secretName: shop-etcd}}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 8Gi}}}
{{- end }}
