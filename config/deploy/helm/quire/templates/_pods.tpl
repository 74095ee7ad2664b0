{{/*
The parts that the pods of the brokers, the console and the Job share.

'helm upgrade --reuse-values' keeps the values.yaml of the chart that was installed first. So a value may be missing, and the templates
repeat its default.
*/}}

{{/* The entries of a map that are not empty, each on a new line. Takes the indentation and the map. */}}
{{- define "quire.fields" -}}
{{- range $key, $value := index . 1 }}
{{- if $value }}{{ dict $key $value | toYaml | nindent (index $ 0) }}{{ end }}
{{- end }}
{{- end -}}

{{/* Takes the root context, the selector's suffix and the pod's values. */}}
{{- define "quire.podMetadata" -}}
{{- $own := index . 2 -}}
{{- $selector := include "quire.selectorOf" . | fromYaml -}}
{{- $labels := merge dict ($own.podLabels | default dict) ((index . 0).Values.commonLabels | default dict) -}}
{{- range keys $selector }}
{{- if hasKey $labels . }}{{ fail (printf "the label %s selects the chart's pods; remove it from the values" .) }}{{ end }}
{{- end -}}
labels: {{- merge $selector $labels | toYaml | nindent 2 }}
{{- include "quire.fields" (list 0 (dict "annotations" $own.podAnnotations)) }}
{{- end -}}

{{/* Takes the root context and the pod's values. */}}
{{- define "quire.podSpec" -}}
{{- $values := (index . 0).Values -}}
{{- $own := index . 1 -}}
automountServiceAccountToken: {{ $own.automountServiceAccountToken | default false }}
enableServiceLinks: false
{{- include "quire.fields" (list 0 (dict "securityContext" $values.podSecurityContext "imagePullSecrets" $values.imagePullSecrets)) }}
{{- include "quire.fields" (list 0 (pick $own
  "affinity" "dnsConfig" "hostAliases" "nodeSelector" "priorityClassName" "runtimeClassName" "schedulerName" "tolerations")) }}
{{- end -}}

{{/* Takes the root context and the resources. */}}
{{- define "quire.container" -}}
{{- $values := (index . 0).Values -}}
{{- $security := dict "allowPrivilegeEscalation" false "readOnlyRootFilesystem" true "capabilities" (dict "drop" (list "ALL")) -}}
image: {{ quote $values.image }}
imagePullPolicy: {{ $values.imagePullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext: {{- mergeOverwrite $security ($values.containerSecurityContext | default dict) | toYaml | nindent 2 }}
resources: {{- index . 1 | toYaml | nindent 2 }}
{{- end -}}

{{/* As quire.container, with the default resources of the console and the Job. */}}
{{- define "quire.clientContainer" -}}
{{- $default := fromYaml "{requests: {cpu: 50m, memory: 64Mi}, limits: {memory: 512Mi}}" -}}
{{ include "quire.container" (list (index . 0) (index . 1 | default $default)) }}
{{- end -}}

{{/* Takes the path, the period, the failure threshold and the values that override them. */}}
{{- define "quire.probe" -}}
{{- $times := dict "periodSeconds" (index . 1) "failureThreshold" (index . 2) "timeoutSeconds" 5 -}}
httpGet: {path: {{ index . 0 | quote }}, port: admin}
{{ mergeOverwrite $times (index . 3 | default dict) | toYaml }}
{{- end -}}

{{/* The members' secret. 288 is the mode 0440. */}}
{{- define "quire.secretVolume" -}}
{name: secret, secret: {secretName: {{ .Values.existingSecret | default (include "quire.name" .) | quote }}, defaultMode: 288}}
{{- end -}}

{{/* The service account's token, for the containers that mount it. */}}
{{- define "quire.accountVolume" -}}
name: quire-account
projected:
  sources:
    - serviceAccountToken: {path: token}
    - configMap: {name: kube-root-ca.crt}
{{- end -}}

{{/* A source of a projected volume. Takes a Secret's {name, key}, the default key and the file's name. */}}
{{- define "quire.secretFile" -}}
{{- $secret := index . 0 -}}
{{- $item := dict "key" ($secret.key | default (index . 1)) "path" (index . 2) "mode" 288 -}}
{{ dict "secret" (dict "name" $secret.name "items" (list $item)) | toJson }}
{{- end -}}
