{{/* The sources of mirrors as JSON: "options" by environment variable, and the "files" of a projected volume. */}}
{{- define "quire.mirror" -}}
{{- $options := dict }}
{{- $files := list }}
{{- range $name, $source := (.Values.mirror).sources }}
{{- $prefix := printf "QUIRE_MIRROR_SOURCES_%s_" (upper $name) }}
{{- range $key, $option := dict
  "bootstrap" "BOOTSTRAP" "tls" "TLS" "saslMechanism" "SASL_MECHANISM" "user" "USER" "bytesPerSecond" "BYTES_PER_SECOND" }}
{{- if hasKey $source $key }}
{{- /* Kubernetes expands $(NAME) in a value, and reads $$ as $. */}}
{{- $_ := set $options (print $prefix $option) (include "quire.optionText" (list (get $source $key)) | replace "$" "$$") }}
{{- end }}
{{- end }}
{{- $identity := dict "name" $source.certificateSecret }}
{{- range $option, $file := dict
  "CA_FILE" (list $source.authoritySecret "ca.crt")
  "CERTIFICATE_FILE" (list $identity "tls.crt")
  "KEY_FILE" (list $identity "tls.key")
  "PASSWORD_FILE" (list $source.passwordSecret "password") }}
{{- if (first $file).name }}
{{- $path := printf "%s/%s" $name (last $file) }}
{{- $files = append $files (include "quire.secretFile" (append $file $path) | fromJson) }}
{{- $_ := set $options (print $prefix $option) (print "/run/quire-mirror/" $path) }}
{{- end }}
{{- end }}
{{- end }}
{{- dict "options" $options "files" $files | toJson }}
{{- end -}}
