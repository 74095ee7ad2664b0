{{/* The brokers' options as JSON, by environment variable. */}}
{{- define "quire.options" -}}
{{- $address := printf "$(POD_NAME).%s:9440" (include "quire.domain" .) }}
{{- $any := .Values.listenAddress }}
{{- $listeners := include "quire.listeners" . | fromJson }}
{{- $listen := list }}
{{- $advertise := list }}
{{- $security := list }}
{{- $ports := dict }}
{{- $names := list (include "quire.domain" .) (printf "%s.%s.svc" (include "quire.name" .) .Release.Namespace) }}
{{- range $listenerName, $listener := $listeners }}
{{- $port := toString (int $listener.port) }}
{{- with get $ports $port }}
{{- fail (printf "the Kafka listeners %s and %s both use port %s; give each its own" . $listenerName $port) }}
{{- end }}
{{- $_ := set $ports $port $listenerName }}
{{- $names = append $names ($listener.bootstrap).host }}
{{- $listen = append $listen (printf "%s=%s:%d" $listenerName $any (int $listener.port)) }}
{{- $advertise = append $advertise (printf "%s=%s" $listenerName (include "quire.kafkaAddress" (list $ $listener))) }}
{{- $security = append $security (printf "%s=%s" $listenerName $listener.security) }}
{{- end }}
{{- $options := dict
  "QUIRE_BROKER_DATA_DIR" "/var/lib/quire"
  "QUIRE_NETWORK_LISTEN" (printf "%s:9440" $any)
  "QUIRE_NETWORK_ADVERTISE" $address
  "QUIRE_NETWORK_PEER_LISTEN" (printf "%s:9441" $any)
  "QUIRE_ADMIN_ENABLED" "true"
  "QUIRE_ADMIN_LISTEN" (printf "%s:9644" $any)
  "QUIRE_ADMIN_TOKEN_FILE" "/run/quire/metrics-token"
  "QUIRE_KAFKA_LISTEN" (join "," $listen)
  "QUIRE_KAFKA_ADVERTISE" (join "," $advertise)
  "QUIRE_KAFKA_SECURITY" (join "," $security) }}
{{- if (.Values.tls).existingSecret }}
{{- $_ := merge $options (dict "QUIRE_TLS_CERTIFICATE" "/run/quire-tls/tls.crt" "QUIRE_TLS_KEY" "/run/quire-tls/tls.key") }}
{{- end }}
{{- $_ := merge $options (include "quire.oauthOptions" . | fromJson) (include "quire.mirror" . | fromJson).options }}
{{- $_ := merge $options (include "quire.archive" . | fromJson).options }}
{{- range $section, $values := .Values.config }}
{{- range $option, $value := $values }}
{{- $variable := printf "QUIRE_%s_%s" $section $option | upper }}
{{- if hasKey $options $variable }}
{{- fail (printf "config.%s.%s is set by the chart; remove it from the values" $section $option) }}
{{- end }}
{{- $_ := set $options $variable (include "quire.optionText" (list $value)) }}
{{- end }}
{{- end -}}
{{- $_ := set $options "QUIRE_TLS_NAMES" (append $names $options.QUIRE_TLS_NAMES | compact | uniq | join ",") }}
{{- /* A variable of the values wins. Server-side apply refuses a name that is listed twice. */}}
{{- range .Values.env }}{{ $_ := unset $options .name }}{{ end }}
{{- toJson $options }}
{{- end -}}

{{/* Takes a list of one value, and returns the text of its variable. toJson writes large numbers without an exponent. */}}
{{- define "quire.optionText" -}}
{{- $value := first . }}
{{- ternary (join "," $value) (toJson $value) (or (kindIs "string" $value) (kindIs "slice" $value)) }}
{{- end -}}

{{- define "quire.oauthOptions" -}}
{{- $oauth := .Values.oauth | default dict }}
{{- $options := dict }}
{{- if $oauth.kubernetes }}
{{- $options = dict
  "QUIRE_OAUTH_JWKS" "https://kubernetes.default.svc/openid/v1/jwks"
  "QUIRE_OAUTH_JWKS_TOKEN_FILE" "/run/quire-account/token"
  "QUIRE_OAUTH_AUTHORITIES" "/run/quire-account/ca.crt" }}
{{- end }}
{{- range $variable, $value := dict
  "QUIRE_OAUTH_ISSUER" $oauth.issuer
  "QUIRE_OAUTH_AUDIENCES" (join "," $oauth.audiences)
  "QUIRE_OAUTH_JWKS" $oauth.jwks
  "QUIRE_OAUTH_PRINCIPAL_CLAIM" $oauth.principalClaim
  "QUIRE_OAUTH_AUTHORITIES" (and $oauth.authoritySecret "/run/quire-oauth/ca.crt") }}
{{- if $value }}{{ $_ := set $options $variable $value }}{{ end }}
{{- end }}
{{- if and $options (not (and $oauth.issuer $oauth.audiences $options.QUIRE_OAUTH_JWKS)) }}
{{- fail "oauth needs issuer, audiences, and either jwks or kubernetes: true" }}
{{- end }}
{{- if and $oauth.kubernetes (or $oauth.jwks $oauth.authoritySecret) }}
{{- fail "oauth.kubernetes loads the keys from the API server with the pod's token; remove it, or jwks and authoritySecret" }}
{{- end }}
{{- toJson $options }}
{{- end -}}
