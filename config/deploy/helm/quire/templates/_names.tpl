{{/* Short enough for a pod's number and a listener's name to follow. */}}
{{- define "quire.name" -}}
{{- ternary .Release.Name (printf "%s-quire" .Release.Name) (contains "quire" .Release.Name) | trunc 48 | trimSuffix "-" -}}
{{- end -}}

{{- define "quire.selector" -}}
app.kubernetes.io/name: quire
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "quire.labels" -}}
{{ include "quire.selector" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end -}}

{{/* A pod's host name is its name, a dot and this. */}}
{{- define "quire.domain" -}}
{{ include "quire.name" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{/* All brokers, separated by commas. Takes the root context and an address in which $(POD_NAME) stands for each pod. */}}
{{- define "quire.addresses" -}}
{{- $root := index . 0 -}}
{{- $address := index . 1 -}}
{{- range $pod := until (int $root.Values.replicas) -}}
{{ if $pod }},{{ end }}{{ replace "$(POD_NAME)" (printf "%s-%d" (include "quire.name" $root) $pod) $address }}
{{- end -}}
{{- end -}}

{{/* The advertised address of a Kafka listener. Takes the root context and the listener. */}}
{{- define "quire.kafkaAddress" -}}
{{- $listener := index . 1 -}}
{{ $listener.advertisedHost | default (printf "$(POD_NAME).%s" (include "quire.domain" (index . 0))) }}:{{ int $listener.port }}
{{- end -}}

{{/* The listeners that are not null, as JSON. */}}
{{- define "quire.listeners" -}}
{{- $listeners := dict -}}
{{- range $name, $listener := .Values.kafka.listeners -}}
{{- if $listener }}{{ $_ := set $listeners $name $listener }}{{ end -}}
{{- end -}}
{{- toJson $listeners -}}
{{- end -}}
