{{- /* After 'helm upgrade --reuse-values', any of these values can be missing. */}}
{{- $backup := .Values.backup | default dict }}
{{- if $backup.enabled }}
{{- $name := include "quorate.name" . }}
{{- $tls := include "quorate.tls" . }}
{{- $url := $backup.url | default "" | toString }}
{{- if regexMatch "^s3://[^/]" $url }}
{{- if eq (empty $backup.s3Secret) (empty $backup.instanceCredentials) }}
{{- fail "S3 needs one source of credentials: set either backup.s3Secret or backup.instanceCredentials" }}
{{- end }}
{{- if $backup.existingClaim }}
{{- fail "backup.existingClaim is only for a directory, but backup.url names a bucket: remove one of them" }}
{{- end }}
{{- else if not (regexMatch "^/backup(/|$)" (clean $url)) }}
{{- fail "backup.url must be s3://BUCKET/PREFIX, or with backup.existingClaim /backup or a directory below it" }}
{{- else if not $backup.existingClaim }}
{{- fail "backup.url is a directory, whose backups would be lost with the pod: set backup.existingClaim, or use s3://BUCKET/PREFIX" }}
{{- end }}
{{- $recipient := $backup.recipient | default "" | join "," }}
{{- if not (regexMatch "^(age1[a-z0-9]+(,age1[a-z0-9]+)*)?$" $recipient) }}
{{- fail "backup.recipient must be public keys (age1...), separated by commas: the secret key is needed only for a restore" }}
{{- end }}
{{- if and $recipient $backup.plaintext }}
{{- fail "backup.plaintext contradicts backup.recipient: remove one of them" }}
{{- end }}
{{- $isDecided := or $recipient $backup.plaintext (regexMatch "--(recipient|plaintext)" ($backup.extraArgs | default list | join " ")) }}
{{- if and (or $tls $backup.passwordSecret) (not $isDecided) }}
{{- /* A running backup continues. Where the chart cannot see one, kv-backup itself rejects a new archive. */}}
{{- if and (include "quorate.seesCluster" .) (not (lookup "apps/v1" "Deployment" .Release.Namespace (printf "%s-backup" $name))) }}
{{- fail "the release has TLS or users, but its backup would not be encrypted: set backup.recipient to a key from 'kv-backup keygen', or backup.plaintext=true" }}
{{- end }}
{{- end }}
{{- if and $tls .Values.tls.serverSecret (not $backup.clientSecret) }}
{{- fail "with tls.serverSecret, the chart generates no client certificate for the backup: set backup.clientSecret" }}
{{- end }}
{{- $variables := dict "KV_BACKUP_URL" $url "KV_BACKUP_RECIPIENT" $recipient "KV_BACKUP_KEEP" $backup.keep }}
{{- $_ := set $variables "KV_BACKUP_PLAINTEXT" $backup.plaintext }}
{{- $_ := set $variables "KV_BACKUP_INSTANCE_CREDENTIALS" $backup.instanceCredentials }}
{{- $_ := set $variables "AWS_ENDPOINT_URL" $backup.s3Endpoint }}
{{- $_ := set $variables "AWS_REGION" $backup.s3Region }}
{{- /* The archiver learns the other members from the founders, which always exist. */}}
{{- $_ := set $variables "KV_ENDPOINTS" (include "quorate.founders" . | replace ":2380" ":2379") }}
{{- $secrets := dict }}
{{- if $tls }}
{{- /* The backup's own certificate is generated only together with that of the nodes. */}}
{{- $own := printf "%s-backup-client" $name }}
{{- $isNew := not (lookup "v1" "Secret" .Release.Namespace (printf "%s-server" $name)) }}
{{- $hasOwn := and (include "quorate.seesCluster" .) (or $isNew (lookup "v1" "Secret" .Release.Namespace $own)) }}
{{- $running := (lookup "apps/v1" "Deployment" .Release.Namespace (printf "%s-backup" $name)).spec | toJson }}
{{- if and (not $hasOwn) (not $backup.clientSecret) (contains (quote $own) $running) }}
{{- fail (printf "the backup uses the secret %s, which does not exist: restore it, or set backup.clientSecret" $own) }}
{{- end }}
{{- $generated := ternary $own (printf "%s-client" $name) (not (empty $hasOwn)) }}
{{- $_ := set $secrets "client" ($backup.clientSecret | default $generated) }}
{{- $_ := set $variables "KV_CACERT" "/etc/quorate/client/ca.crt" }}
{{- $_ := set $variables "KV_CERT" "/etc/quorate/client/tls.crt" }}
{{- $_ := set $variables "KV_CERT_KEY" "/etc/quorate/client/tls.key" }}
{{- end }}
{{- with $backup.s3CaSecret }}
{{- $_ := set $secrets "s3" . }}
{{- $_ := set $variables "SSL_CERT_FILE" "/etc/quorate/s3/ca.crt" }}
{{- end }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-backup
  labels:
    {{- include "quorate.backupLabels" . | nindent 4 }}
spec:
  replicas: 1
  # A second pod might not be able to mount the volume. The nodes retain their log in between.
  strategy:
    type: Recreate
  selector:
    matchLabels:
      {{- include "quorate.backupSelector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "quorate.backupLabels" . | nindent 8 }}
    spec:
      {{- with $backup.serviceAccountName }}
      serviceAccountName: {{ . | quote }}
      {{- end }}
      # This is the token for the Kubernetes API. A cloud injects another one for its roles.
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
        # It has no port to probe. The nodes export the age of the backup.
        - name: backup
          image: {{ include "quorate.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [kv-backup, run]
          {{- with $backup.extraArgs }}
          args:
            {{- range . }}
            - {{ . | quote }}
            {{- end }}
          {{- end }}
          # Variables instead of flags, so that 'kv-backup list' under 'kubectl exec' has them too.
          env:
            {{- range $variable, $value := $variables }}
            {{- if $value }}
            - name: {{ $variable }}
              value: {{ $value | quote }}
            {{- end }}
            {{- end }}
            {{- with $backup.passwordSecret }}
            - name: KV_USER
              value: {{ $backup.user | default "root" | quote }}
            - name: KV_PASSWORD
              valueFrom:
                secretKeyRef:
                  name: {{ . | quote }}
                  key: password
            {{- end }}
          {{- with $backup.s3Secret }}
          envFrom:
            - secretRef:
                name: {{ . | quote }}
          {{- end }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          {{- with $backup.resources }}
          resources:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          {{- if or $backup.existingClaim $secrets }}
          volumeMounts:
            {{- if $backup.existingClaim }}
            - name: backup
              mountPath: /backup
            {{- end }}
            {{- range $volume, $_ := $secrets }}
            - name: {{ $volume }}
              mountPath: /etc/quorate/{{ $volume }}
              readOnly: true
            {{- end }}
      volumes:
        {{- with $backup.existingClaim }}
        - name: backup
          persistentVolumeClaim:
            claimName: {{ . | quote }}
        {{- end }}
        {{- range $volume, $secret := $secrets }}
        - name: {{ $volume }}
          secret:
            secretName: {{ $secret | quote }}
        {{- end }}
          {{- end }}
      {{- include "quorate.podSettings" . }}
{{- end }}
