{{/* Short enough for a pod's number and a listener's name to follow. */}}
{{- define "quire.name" -}}
{{- $app := .Values.nameOverride | default "quire" -}}
{{- $name := ternary .Release.Name (printf "%s-%s" .Release.Name $app) (contains $app .Release.Name) -}}
{{- .Values.fullnameOverride | default $name | trunc 48 | trimSuffix "-" -}}
{{- end -}}

{{/* Selects the brokers. A StatefulSet's selector cannot change. */}}
{{- define "quire.selector" -}}
{{ include "quire.selectorOf" (list . "") }}
{{- end -}}

{{/* Takes the root context and a suffix. Other pods have another name, because the brokers' selector must not match them. */}}
{{- define "quire.selectorOf" -}}
{{- $root := index . 0 -}}
app.kubernetes.io/name: {{ print ($root.Values.nameOverride | default "quire") (index . 1) | quote }}
app.kubernetes.io/instance: {{ $root.Release.Name | quote }}
{{- end -}}

{{- define "quire.labels" -}}
{{- $release := dict
  "app.kubernetes.io/managed-by" .Release.Service
  "app.kubernetes.io/version" .Chart.AppVersion
  "helm.sh/chart" (printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_") -}}
{{ merge (include "quire.selector" . | fromYaml) $release (.Values.commonLabels | default dict) | toYaml }}
{{- end -}}

{{/* An object's metadata. Takes the root context, the name, and a map that may have labels and annotations. */}}
{{- define "quire.metadata" -}}
{{- $root := index . 0 -}}
{{- $own := index . 2 | default dict -}}
name: {{ index . 1 | quote }}
namespace: {{ $root.Release.Namespace | quote }}
labels: {{- merge (include "quire.labels" $root | fromYaml) ($own.labels | default dict) | toYaml | nindent 2 }}
{{- with merge dict ($own.annotations | default dict) ($root.Values.commonAnnotations | default dict) }}
annotations: {{- toYaml . | nindent 2 }}
{{- end }}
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

{{/* The addresses of all brokers for native clients. */}}
{{- define "quire.members" -}}
{{ include "quire.addresses" (list . (printf "$(POD_NAME).%s:9440" (include "quire.domain" .))) }}
{{- end -}}

{{/* The brokers' service account; empty for the namespace's default. */}}
{{- define "quire.serviceAccount" -}}
{{- if .Values.serviceAccountName }}{{ .Values.serviceAccountName }}
{{- else if or (.Values.serviceAccount).create (.Values.racks).enabled }}{{ include "quire.name" . }}
{{- end -}}
{{- end -}}

{{/* Not empty if the release has the Job of apply.yaml. */}}
{{- define "quire.hasJob" -}}
{{- with .Values }}
{{- if or .topics .users .permissions .quotas .groups (.apply).prune (.console).enabled (.tls).publishAuthority }}true{{ end }}
{{- end }}
{{- end -}}

{{/* The address at which people open the console; empty if the console has TLS and serves any host. */}}
{{- define "quire.consoleUrl" -}}
{{- with .Values.console }}
{{- if .publicUrl }}{{ .publicUrl }}
{{- else if (.ingress).host }}https://{{ .ingress.host }}
{{- else if not .tlsSecret }}http://localhost:9640
{{- end }}
{{- end }}
{{- end -}}
