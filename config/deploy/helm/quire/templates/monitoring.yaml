{{- /* The files are links to config/monitoring; 'helm package' includes their content. */ -}}
{{- $name := include "quire.name" . }}
{{- if .Values.monitoring.podMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata: {{- include "quire.metadata" (list . $name .Values.monitoring) | nindent 2 }}
spec:
  selector:
    matchLabels: {{- include "quire.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: admin
      path: /metrics
      authorization:
        credentials: {name: {{ .Values.existingSecret | default $name | quote }}, key: metrics-token}
      # The rules need one job for each cluster. A pod's name outlasts its address.
      relabelings:
        - {action: replace, targetLabel: job, replacement: "{{ .Release.Namespace }}/{{ $name }}"}
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- end }}
{{- if .Values.monitoring.rules }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: {{- include "quire.metadata" (list . $name .Values.monitoring) | nindent 2 }}
spec: {{- .Files.Get "files/rules.yml" | required "files/rules.yml is missing" | nindent 2 }}
{{- end }}
{{- if .Values.monitoring.dashboard }}
---
apiVersion: v1
kind: ConfigMap
{{- $labels := merge (dict "grafana_dashboard" "1") .Values.monitoring.labels }}
metadata: {{- include "quire.metadata" (list . (print $name "-dashboard") (dict "labels" $labels)) | nindent 2 }}
data:
  quire.json: {{ .Files.Get "files/dashboard.json" | required "files/dashboard.json is missing" | toJson }}
{{- end }}
