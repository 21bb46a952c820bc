{{- /*
Certificates for ten years, from one authority for clients and another for the nodes: whoever has a
certificate from the second can act as a node. The keys of the authorities are discarded.
*/}}
{{- if include "quorate.tls" . }}
{{- $name := include "quorate.name" . }}
{{- $pods := printf "*.%s" (include "quorate.domain" .) }}
{{- $service := printf "%s.%s" $name .Release.Namespace }}
{{- $hosts := dict "client" list "backup-client" list "peer" (list $pods) "server" (list $pods $name $service (printf "%s.svc" $service) (printf "%s.svc.%s" $service .Values.clusterDomain) "localhost") }}
{{- $groups := list }}
{{- $ofClients := list "server" "client" }}
{{- /* A rendering without the cluster would add this secret to an old release, from another authority. */}}
{{- if include "quorate.seesCluster" . }}{{ $ofClients = append $ofClients "backup-client" }}{{ end }}
{{- if not .Values.tls.serverSecret }}{{ $groups = append $groups $ofClients }}{{ end }}
{{- if not .Values.tls.peerSecret }}{{ $groups = append $groups (list "peer") }}{{ end }}
{{- range $kinds := $groups }}
{{- $data := dict }}
{{- range $kinds }}
{{- with lookup "v1" "Secret" $.Release.Namespace (printf "%s-%s" $name .) }}
{{- $_ := set $data .metadata.name .data }}
{{- end }}
{{- end }}
{{- /* Running nodes and their clients would not trust a new authority. */}}
{{- $mounted := printf "%s-%s" $name (first $kinds) }}
{{- if not (hasKey $data $mounted) }}
{{- if eq (include "quorate.runningMode" $) "tls" }}
{{- fail (printf "the nodes run with TLS, but the secret %s does not exist: restore it, or set tls.%sSecret to your own" $mounted (first $kinds)) }}
{{- end }}
{{- $authority := genCA (printf "quorate-%s-ca" (first $kinds)) 3650 }}
{{- range $kinds }}
{{- $user := get (dict "client" "root" "backup-client" "backup") . | default (printf "quorate-%s" .) }}
{{- $issued := genSignedCert $user (ternary (list "127.0.0.1") list (eq . "server")) (get $hosts .) 3650 $authority }}
{{- $files := dict "tls.crt" (b64enc $issued.Cert) "tls.key" (b64enc $issued.Key) "ca.crt" (b64enc $authority.Cert) }}
{{- $_ := set $data (printf "%s-%s" $name .) $files }}
{{- end }}
{{- end }}
{{- range $secret, $files := $data }}
---
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
{{- if not (include "quorate.seesCluster" $) }}
# Each such rendering has a new authority, which must not replace the one in use.
immutable: true
{{- end }}
metadata:
  name: {{ $secret }}
  labels:
    {{- include "quorate.labels" $ | nindent 4 }}
data:
  {{- toYaml $files | nindent 2 }}
{{- end }}
{{- end }}
{{- end }}
