{{- /*
Only 'helm install' bootstraps a cluster. Pods that have lost all volumes look like new ones, so at
any later time, 'kv-cli init' could replace the data with an empty store.

- The Job is no hook, because 'helm install --wait' would wait for the pods before it runs one.
- A rendering without the cluster has no Job, because Argo CD renders each sync as an installation.
- A rollback to the first revision creates the Job again. So the Job takes its command from the
  permission, which only the installation's hook creates, and otherwise just prints its version.
*/}}
{{- $name := include "quorate.name" . }}
{{- $permission := printf "%s-permission" $name }}
{{- $isNew := and .Release.IsInstall (include "quorate.seesCluster" .) (not (include "quorate.runningMode" .)) }}
{{- $bootstraps := and $isNew (gt (int .Values.replicas) 0) }}
{{- if or $bootstraps (lookup "v1" "ConfigMap" .Release.Namespace $permission) }}
# Deletes the permission: Helm replaces it with this hook, and then deletes the hook.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $permission }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback,post-delete
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
{{- end }}
{{- if $bootstraps }}
{{- $tls := include "quorate.tls" . }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $permission }}
  labels:
    {{- include "quorate.initLabels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install
    helm.sh/hook-delete-policy: before-hook-creation
data:
  COMMAND: init
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-init
  labels:
    {{- include "quorate.initLabels" . | nindent 4 }}
data:
  COMMAND: --version
  KV_ENDPOINTS: {{ include "quorate.founders" . | replace ":2380" ":2379" }}
  {{- if $tls }}
  # A waiting node accepts its own certificate, which exists even with tls.serverSecret.
  KV_CACERT: /etc/quorate/server/ca.crt
  KV_CERT: /etc/quorate/server/tls.crt
  KV_CERT_KEY: /etc/quorate/server/tls.key
  {{- end }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-init
  labels:
    {{- include "quorate.initLabels" . | nindent 4 }}
spec:
  # The Job has no TTL, because a controller that corrects drift would create it again.
  activeDeadlineSeconds: 3600
  template:
    metadata:
      labels:
        {{- include "quorate.initLabels" . | nindent 8 }}
    spec:
      restartPolicy: OnFailure
      automountServiceAccountToken: false
      # A service called kv would otherwise set variables that begin with KV_.
      enableServiceLinks: false
      # An upgrade deletes the Job, which must then stop asking.
      terminationGracePeriodSeconds: 1
      securityContext:
        runAsNonRoot: true
        seccompProfile:
          type: RuntimeDefault
        {{- with .Values.podSecurityContext }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      containers:
        - name: init
          image: {{ include "quorate.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [kv-cli, --timeout=1h, $(COMMAND)]
          # The last source of a variable wins.
          envFrom:
            - configMapRef:
                name: {{ $name }}-init
            - configMapRef:
                name: {{ $permission }}
                optional: true
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          # A namespace with a quota admits no pod without these.
          resources:
            requests: {cpu: 50m, memory: 64Mi}
            limits: {cpu: 200m, memory: 128Mi}
          {{- if $tls }}
          volumeMounts:
            - name: server
              mountPath: /etc/quorate/server
              readOnly: true
      volumes:
        - name: server
          secret:
            secretName: {{ include "quorate.serverSecret" . }}
          {{- end }}
      {{- include "quorate.podSettings" . }}
{{- end }}
