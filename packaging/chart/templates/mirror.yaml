{{- /* After 'helm upgrade --reuse-values', any of these values can be missing. */}}
{{- $mirror := .Values.mirror | default dict }}
{{- if $mirror.enabled }}
{{- $name := include "quorate.name" . }}
{{- $tls := include "quorate.tls" . }}
{{- if not $mirror.source }}
{{- fail "mirror.source must be the client URLs of etcd, such as http://RELEASE-etcd:2379" }}
{{- end }}
{{- if and $tls .Values.tls.serverSecret (not $mirror.clientSecret) }}
{{- fail "with tls.serverSecret, the chart generates no client certificate for the mirror: set mirror.clientSecret" }}
{{- end }}
{{- $variables := dict "KV_MIGRATE_FROM_ETCD" (join "," $mirror.source) }}
{{- $_ := set $variables "KV_ENDPOINTS" (include "quorate.founders" . | replace ":2380" ":2379") }}
{{- $secrets := dict }}
{{- if $tls }}
{{- $_ := set $secrets "client" ($mirror.clientSecret | default (printf "%s-client" $name)) }}
{{- $_ := set $variables "KV_CACERT" "/etc/quorate/client/ca.crt" }}
{{- $_ := set $variables "KV_CERT" "/etc/quorate/client/tls.crt" }}
{{- $_ := set $variables "KV_CERT_KEY" "/etc/quorate/client/tls.key" }}
{{- end }}
{{- with $mirror.caSecret }}
{{- $_ := set $secrets "etcd-ca" . }}
{{- $_ := set $variables "KV_MIGRATE_ETCD_CACERT" "/etc/quorate/etcd-ca/ca.crt" }}
{{- end }}
{{- with $mirror.certificateSecret }}
{{- $_ := set $secrets "etcd-client" . }}
{{- $_ := set $variables "KV_MIGRATE_ETCD_CERT" "/etc/quorate/etcd-client/tls.crt" }}
{{- $_ := set $variables "KV_MIGRATE_ETCD_KEY" "/etc/quorate/etcd-client/tls.key" }}
{{- end }}
{{- /* The standby gets the users of etcd, so one login serves both sides. */}}
{{- if $mirror.passwordSecret }}
{{- $_ := set $variables "KV_MIGRATE_ETCD_USER" ($mirror.user | default "root") }}
{{- $_ := set $variables "KV_USER" ($mirror.user | default "root") }}
{{- end }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-mirror
  labels:
    {{- include "quorate.mirrorLabels" . | nindent 4 }}
spec:
  replicas: 1
  strategy:
    type: Recreate
  selector:
    matchLabels:
      {{- include "quorate.mirrorSelector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "quorate.mirrorLabels" . | nindent 8 }}
    spec:
      automountServiceAccountToken: false
      # A service called kv or etcd would otherwise set variables that kv-cli reads.
      enableServiceLinks: false
      # The standby stores the mirror's position, so the mirror has nothing to finish.
      terminationGracePeriodSeconds: 1
      securityContext:
        runAsNonRoot: true
        seccompProfile:
          type: RuntimeDefault
        {{- with .Values.podSecurityContext }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      containers:
        # It has no port to probe. The nodes export the standby's lag.
        - name: mirror
          image: {{ include "quorate.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          # The switch runs in this container too, which must therefore outlast the mirror's work.
          command: [kv-cli, migrate, mirror, --linger]
          {{- with $mirror.extraArgs }}
          args:
            {{- range . }}
            - {{ . | quote }}
            {{- end }}
          {{- end }}
          # Variables instead of flags, so that 'kv-cli migrate' under 'kubectl exec' has them too.
          env:
            {{- range $variable, $value := $variables }}
            - name: {{ $variable }}
              value: {{ $value | quote }}
            {{- end }}
            {{- if $mirror.passwordSecret }}
            {{- range list "ETCDCTL_PASSWORD" "KV_PASSWORD" }}
            - name: {{ . }}
              valueFrom:
                secretKeyRef:
                  name: {{ $mirror.passwordSecret | quote }}
                  key: {{ $mirror.passwordKey | default "etcd-root-password" | quote }}
            {{- end }}
            {{- end }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          {{- with $mirror.resources }}
          resources:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          volumeMounts:
            # A copy needs up to twice the size of etcd's database here.
            - name: temporary
              mountPath: /tmp
            {{- range $volume, $_ := $secrets }}
            - name: {{ $volume }}
              mountPath: /etc/quorate/{{ $volume }}
              readOnly: true
            {{- end }}
      volumes:
        - name: temporary
          emptyDir: {}
        {{- range $volume, $secret := $secrets }}
        - name: {{ $volume }}
          secret:
            secretName: {{ $secret | quote }}
        {{- end }}
      {{- include "quorate.podSettings" . }}
{{- end }}
