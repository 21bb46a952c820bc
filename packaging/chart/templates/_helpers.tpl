{{/* Short enough for the suffixes that Kubernetes adds in the labels of a StatefulSet's pods. */}}
{{- define "quorate.name" -}}
{{- $name := ternary .Release.Name (printf "%s-quorate" .Release.Name) (contains "quorate" .Release.Name) -}}
{{- $name | replace "." "-" | trunc 52 | trimSuffix "-" -}}
{{- end -}}

{{/* Each pod has a name in this domain, whatever its address is. */}}
{{- define "quorate.domain" -}}
{{ include "quorate.name" . }}-peers.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{- define "quorate.selector" -}}
app.kubernetes.io/name: quorate
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "quorate.labels" -}}
{{ include "quorate.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end -}}

{{/* Empty under Argo CD and 'helm template'. With a cluster, even an empty list has some fields. */}}
{{- define "quorate.seesCluster" -}}
{{- if lookup "apps/v1" "StatefulSet" .Release.Namespace "" }}true{{ end -}}
{{- end -}}

{{/* "tls" or "plaintext" for the existing nodes, and empty if none is visible. */}}
{{- define "quorate.runningMode" -}}
{{- $name := include "quorate.name" . -}}
{{- $pod := ((lookup "apps/v1" "StatefulSet" .Release.Namespace $name).spec).template -}}
{{- /* The pods outlive their StatefulSet while the volumes are enlarged. */ -}}
{{- if and (not $pod) .Release.IsUpgrade -}}
{{- $pod = lookup "v1" "Pod" .Release.Namespace (printf "%s-0" $name) -}}
{{- end -}}
{{- with $pod -}}
{{- $mode := "plaintext" -}}
{{- range .spec.volumes }}{{ if eq .name "peer" }}{{ $mode = "tls" }}{{ end }}{{ end -}}
{{ $mode }}
{{- end -}}
{{- end -}}

{{/* Not empty with TLS. It never guesses, because nodes with and without TLS cannot connect. */}}
{{- define "quorate.tls" -}}
{{- if kindIs "bool" .Values.tls.enabled -}}
{{- if .Values.tls.enabled }}true{{ end -}}
{{- else -}}
{{- $running := include "quorate.runningMode" . -}}
{{- if and (not $running) (or .Release.IsUpgrade (not (include "quorate.seesCluster" .))) -}}
{{- fail "cannot see whether this release already runs with TLS: set tls.enabled to true for a new release, and otherwise to the mode that its pods have" -}}
{{- end -}}
{{- if ne $running "plaintext" }}true{{ end -}}
{{- end -}}
{{- end -}}

{{- define "quorate.serverSecret" -}}
{{ .Values.tls.serverSecret | default (printf "%s-server" (include "quorate.name" .)) }}
{{- end -}}

{{- define "quorate.founders" -}}
{{- $addresses := list -}}
{{- range until (int .Values.founders) -}}
{{- $addresses = append $addresses (printf "%s-%d.%s:2380" (include "quorate.name" $) . (include "quorate.domain" $)) -}}
{{- end -}}
{{ join "," $addresses }}
{{- end -}}

{{/* Another name, so that nothing that selects the nodes also selects the archiver. */}}
{{- define "quorate.backupSelector" -}}
app.kubernetes.io/name: quorate-backup
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "quorate.backupLabels" -}}
{{ include "quorate.backupSelector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end -}}

{{- define "quorate.mirrorSelector" -}}
app.kubernetes.io/name: quorate-mirror
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "quorate.mirrorLabels" -}}
{{ include "quorate.mirrorSelector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end -}}

{{- define "quorate.initLabels" -}}
app.kubernetes.io/name: quorate-init
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end -}}

{{/* A number from a file is a float, which would be printed with an exponent. */}}
{{- define "quorate.image" -}}
{{- $tag := .Values.image.tag -}}
{{- if or (kindIs "float64" $tag) (kindIs "int64" $tag) }}{{ $tag = int64 $tag | toString }}{{ end -}}
{{ printf "%s:%s" .Values.image.repository ($tag | default .Chart.AppVersion) | quote }}
{{- end -}}

{{/* The fields that all pods share, indented for a pod template. */}}
{{- define "quorate.podSettings" -}}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ if kindIs "map" . }}{{ .name | quote }}{{ else }}{{ . | quote }}{{ end }}
        {{- end }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . | quote }}
      {{- end }}
{{- end -}}
