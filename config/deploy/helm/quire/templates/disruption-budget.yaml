{{- /* A budget for a single broker would protect nothing. */ -}}
{{- if and (gt (int .Values.replicas) 1) (ne (toString (.Values.podDisruptionBudget).enabled) "false") -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "quire.metadata" (list . (include "quire.name" .) dict) | nindent 2 }}
spec:
  # Never add unhealthyPodEvictionPolicy: AlwaysAllow. An unready broker can still be needed for a quorum.
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "quire.selector" . | nindent 6 }}
{{- end }}
