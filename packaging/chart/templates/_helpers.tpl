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

{{- define "quorate.founders" -}}
{{- $addresses := list -}}
{{- range until (int .Values.founders) -}}
{{- $addresses = append $addresses (printf "%s-%d.%s:2380" (include "quorate.name" $) . (include "quorate.domain" $)) -}}
{{- end -}}
{{ join "," $addresses }}
{{- end -}}
