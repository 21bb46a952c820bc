{{- $name := include "quorate.name" . }}
{{- $tls := include "quorate.tls" . }}
{{- $host := printf "$(POD_NAME).%s" (include "quorate.domain" .) }}
{{- if lt (int .Values.founders) 1 }}
{{- fail (printf "founders is %v: it must be a number of at least 1" .Values.founders) }}
{{- end }}
{{- /* No pod at all is a cluster that was shut down. */}}
{{- if and (lt (int .Values.replicas) (int .Values.founders)) (ne (toString .Values.replicas) "0") }}
{{- fail (printf "replicas is %v, but founders is %v: raise replicas, or install a new cluster with fewer founders" .Values.replicas .Values.founders) }}
{{- end }}
{{- if and (gt (int .Values.replicas) 1) (eq (int .Values.founders) 1) }}
{{- fail "a cluster with one founder cannot grow, because that pod would know no member to rejoin after losing its volume: install a new one with founders=3" }}
{{- end }}
{{- $strategy := .Values.updateStrategy | default "RollingUpdate" }}
{{- if not (has $strategy (list "RollingUpdate" "OnDelete")) }}
{{- fail (printf "updateStrategy is %v: it must be RollingUpdate or OnDelete" $strategy) }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}-peers
  replicas: {{ int .Values.replicas }}
  # No pod is ready before a majority runs, so none may wait for another. With this policy,
  # a rolling update waits for lower-numbered pods only under the gate MaxUnavailableStatefulSet.
  podManagementPolicy: Parallel
  {{- if eq $strategy "OnDelete" }}
  updateStrategy:
    type: OnDelete
    # Kubernetes has filled this in for an existing release, and rejects it beside OnDelete.
    rollingUpdate: null
  {{- end }}
  selector:
    matchLabels:
      {{- include "quorate.selector" . | nindent 6 }}
      # Kubernetes rejects a changed selector, which keeps the list of initial members fixed.
      quorate/founders: {{ int .Values.founders | quote }}
  template:
    metadata:
      labels:
        {{- include "quorate.labels" . | nindent 8 }}
        quorate/founders: {{ int .Values.founders | quote }}
      {{- with .Values.podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      automountServiceAccountToken: false
      # A service called kv would otherwise set variables that begin with KV_.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
        {{- with .Values.podSecurityContext }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      containers:
        - name: quorate
          image: {{ include "quorate.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [kv-server]
          # The same for every pod and every start: a pod with an empty volume waits until it is
          # admitted, or until 'kv-cli init' bootstraps the cluster.
          args:
            - --node-id=$(POD_NAME)
            - --name=$(POD_NAME)
            - --cluster={{ include "quorate.founders" . }}
            - --advertise={{ $host }}:2380
            - --bind={{ .Values.listenAddress }}:2380
            - --client-bind={{ .Values.listenAddress }}:2379
            - --metrics-bind={{ .Values.listenAddress }}:2381
            - --data-dir=/var/lib/quorate/data
            {{- if $tls }}
            - --cert-file=/etc/quorate/server/tls.crt
            - --key-file=/etc/quorate/server/tls.key
            - --trusted-ca-file=/etc/quorate/server/ca.crt
            - --client-cert-auth
            - --peer-cert-file=/etc/quorate/peer/tls.crt
            - --peer-key-file=/etc/quorate/peer/tls.key
            - --peer-trusted-ca-file=/etc/quorate/peer/ca.crt
            {{- end }}
            {{- range .Values.extraArgs }}
            - {{ . | quote }}
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            # A release may pin image.tag to 0.5.0, which has the safe defaults only with this.
            - name: KV_PRODUCTION
              value: "true"
            {{- if not $tls }}
            - name: KV_INSECURE
              value: "true"
            {{- end }}
            # The rest is for kv-cli under 'kubectl exec'.
            - name: KV_ENDPOINTS
              value: {{ $host }}:2379
            {{- if $tls }}
            - name: KV_CACERT
              value: /etc/quorate/server/ca.crt
            - name: KV_CERT
              value: /etc/quorate/server/tls.crt
            - name: KV_CERT_KEY
              value: /etc/quorate/server/tls.key
            {{- end }}
          ports:
            - name: client
              containerPort: 2379
            - name: peer
              containerPort: 2380
            - name: metrics
              containerPort: 2381
          # The port opens first, so a node that waits for its cluster or reads its data is live.
          startupProbe:
            httpGet:
              path: /livez
              port: metrics
            periodSeconds: 2
            timeoutSeconds: 10
            failureThreshold: 60
          # It does not depend on a quorum, because a restart would not bring one back.
          livenessProbe:
            httpGet:
              path: /livez
              port: metrics
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet:
              path: /readyz
              port: metrics
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 3
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          {{- with .Values.resources }}
          resources:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          volumeMounts:
            - name: data
              mountPath: /var/lib/quorate
            {{- if $tls }}
            - name: server
              mountPath: /etc/quorate/server
              readOnly: true
            - name: peer
              mountPath: /etc/quorate/peer
              readOnly: true
            {{- end }}
      {{- if $tls }}
      volumes:
        - name: server
          secret:
            secretName: {{ include "quorate.serverSecret" . }}
        - name: peer
          secret:
            secretName: {{ .Values.tls.peerSecret | default (printf "%s-peer" $name) }}
      {{- end }}
      affinity:
        {{- if .Values.affinity }}
        {{- toYaml .Values.affinity | nindent 8 }}
        {{- else }}
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    {{- include "quorate.selector" . | nindent 20 }}
        {{- end }}
      {{- include "quorate.podSettings" . }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . | quote }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
