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

{{/* Not empty if extraArgs has --production. Unlike "has", "range" also accepts a map. */}}
{{- define "quorate.hasProductionArg" -}}
{{- range .Values.extraArgs }}{{ if eq (toString .) "--production" }}true{{ end }}{{ end -}}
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

{{- define "quorate.image" -}}
{{ printf "%s:%v" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
{{- end -}}

{{/* The fields that all pods share, indented for a pod template. */}}
{{- define "quorate.podSettings" -}}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ . | quote }}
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
