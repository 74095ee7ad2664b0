{{- if not .Values.existingSecret }}
{{- $name := include "quire.name" . }}
{{- $stored := lookup "v1" "Secret" .Release.Namespace $name -}}
apiVersion: v1
kind: Secret
metadata: {{- include "quire.metadata" (list . $name dict) | nindent 2 }}
data:
  secret: {{ dig "data" "secret" (randAlphaNum 48 | b64enc) $stored | quote }}
  metrics-token: {{ dig "data" "metrics-token" (randAlphaNum 48 | b64enc) $stored | quote }}
{{- end }}
