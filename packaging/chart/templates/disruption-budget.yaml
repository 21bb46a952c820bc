# One pod at a time, even of five: a pod that loses its volume needs all others to rejoin. Fewer
# than three pods have no majority to protect, and a budget would only block the draining of nodes.
{{- if ge (int .Values.replicas) 3 }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "quorate.name" . }}
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "quorate.selector" . | nindent 6 }}
{{- end }}
