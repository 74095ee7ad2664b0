{{/* The archive as JSON: "options" by environment variable, and the "files" of a projected volume. */}}
{{- define "quire.archive" -}}
{{- $archive := .Values.archive | default dict }}
{{- $options := dict }}
{{- $files := list }}
{{- range $key := list "url" "endpoint" "region" "credentials" }}
{{- with get $archive $key }}
{{- $_ := set $options (print "QUIRE_ARCHIVE_" (upper $key)) (replace "$" "$$" .) }}
{{- end }}
{{- end }}
{{- if ($archive.authoritySecret).name }}
{{- $files = list (include "quire.secretFile" (list $archive.authoritySecret "ca.crt" "ca.crt") | fromJson) }}
{{- $_ := set $options "QUIRE_ARCHIVE_CA_FILE" "/run/quire-archive/ca.crt" }}
{{- end }}
{{- if ($archive.keySecret).name }}
{{- $secret := dict "name" $archive.keySecret.name "key" $archive.keySecret.secretKey }}
{{- $files = append $files (include "quire.secretFile" (list $secret "AWS_SECRET_ACCESS_KEY" "secret") | fromJson) }}
{{- $_ := set $options "QUIRE_ARCHIVE_SECRET_ACCESS_KEY_FILE" "/run/quire-archive/secret" }}
{{- if $archive.credentials }}
{{- fail "archive.credentials uses the pod's role; remove it, or archive.keySecret" }}
{{- end }}
{{- end }}
{{- if and $options (not $archive.url) }}
{{- fail "archive needs url, such as s3://BUCKET/PREFIX" }}
{{- end }}
{{- dict "options" $options "files" $files | toJson }}
{{- end -}}
