{{/* The affinity of the values, and the rules that keep brokers apart. */}}
{{- define "quire.affinity" -}}
{{- $brokers := dict "matchLabels" (include "quire.selector" . | fromYaml) }}
{{- $affinity := .Values.affinity | default dict | deepCopy }}
{{- $apart := $affinity.podAntiAffinity | default dict }}
{{- if eq .Values.antiAffinity "required" }}
{{- $key := "requiredDuringSchedulingIgnoredDuringExecution" }}
{{- $_ := set $apart $key (append (dig $key list $apart) (dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $brokers)) }}
{{- end }}
{{- range list "topology.kubernetes.io/zone" "kubernetes.io/hostname" }}
{{- $key := "preferredDuringSchedulingIgnoredDuringExecution" }}
{{- $term := dict "weight" 100 "podAffinityTerm" (dict "topologyKey" . "labelSelector" $brokers) }}
{{- $_ := set $apart $key (append (dig $key list $apart) $term) }}
{{- end }}
{{- set $affinity "podAntiAffinity" $apart | toYaml }}
{{- end -}}

{{/* The brokers' topology spread constraints. Takes the root context and the label of the racks. */}}
{{- define "quire.spread" -}}
{{- $root := index . 0 }}
{{- $label := index . 1 }}
{{- $constraints := $root.Values.topologySpreadConstraints | default list | deepCopy }}
{{- $needsRacks := ($root.Values.racks).enabled }}
{{- range $constraints }}{{ if eq .topologyKey $label }}{{ $needsRacks = false }}{{ end }}{{ end }}
{{- if $needsRacks }}
{{- $otherwise := eq (toString $root.Values.racks.spread) "preferred" | ternary "ScheduleAnyway" "DoNotSchedule" }}
{{- $constraints = append $constraints (dict "topologyKey" $label "maxSkew" 1 "whenUnsatisfiable" $otherwise) }}
{{- end }}
{{- range $constraints }}
{{- $_ := set . "labelSelector" (.labelSelector | default (dict "matchLabels" (include "quire.selector" $root | fromYaml))) }}
{{- end }}
{{- toYaml $constraints }}
{{- end -}}
