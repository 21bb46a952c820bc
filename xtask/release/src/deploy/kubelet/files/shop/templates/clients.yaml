{{- if .Values.clients }}
{{- $external := .Values.externalEtcd }}
{{- $service := ternary "http://shop-etcd.shop.svc:2379" (join "," $external.host) .Values.etcd.enabled }}
{{- $pods := list }}
{{- range until 3 }}
{{- $pods = append $pods (printf "http://shop-etcd-%d.shop-etcd-headless.shop.svc.cluster.local:2379" .) }}
{{- end }}
{{- range $name, $endpoints := dict "by-service" $service "by-pod-names" (join "," $pods) }}
---
# An upgrade that would change this pod fails, because a pod is immutable.
apiVersion: v1
kind: Pod
metadata: {name: {{ $name }}}
spec:
  restartPolicy: Never
  securityContext: {runAsNonRoot: true, runAsUser: 1001, seccompProfile: {type: RuntimeDefault}}
  containers:
    - name: client
      image: tools:1
      command: [application, "--endpoints={{ $endpoints }}"]
      env:
        - name: ROOT_PASSWORD
          valueFrom:
            secretKeyRef:
              name: {{ ternary "shop-etcd" $external.existingSecret $.Values.etcd.enabled }}
              key: {{ ternary "etcd-root-password" $external.secretPasswordKey $.Values.etcd.enabled }}
      securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
{{- end }}
{{- end }}
