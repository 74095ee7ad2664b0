{{- /* A budget for a single broker would protect nothing. */ -}}
{{- if gt (int .Values.replicas) 1 -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "quire.name" . }}
  labels: {{- include "quire.labels" . | nindent 4 }}
spec:
  # Never add unhealthyPodEvictionPolicy: AlwaysAllow. All pods are unready while one is down, so it would allow evicting all.
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "quire.selector" . | nindent 6 }}
{{- end }}
