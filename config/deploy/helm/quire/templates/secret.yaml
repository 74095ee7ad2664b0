{{- if not .Values.existingSecret }}
{{- $name := include "quire.name" . }}
{{- $stored := lookup "v1" "Secret" .Release.Namespace $name -}}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{- include "quire.labels" . | nindent 4 }}
data:
  secret: {{ dig "data" "secret" (randAlphaNum 48 | b64enc) $stored | quote }}
{{- end }}
