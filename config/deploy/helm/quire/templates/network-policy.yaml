{{- if (.Values.networkPolicy).enabled }}
{{- $policy := .Values.networkPolicy }}
{{- $name := include "quire.name" . }}
{{- $namespace := list (dict "podSelector" dict) }}
{{- $clients := $policy.clients | default $namespace -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "quire.metadata" (list . $name dict) | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- include "quire.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 9441, protocol: UDP}]
      from:
        - podSelector:
            matchLabels: {{- include "quire.selector" . | nindent 14 }}
    - ports: [{port: 9440, protocol: TCP}, {port: 9440, protocol: UDP}]
      from:
        {{- range list "" "-apply" "-console" }}
        - podSelector:
            matchLabels: {{- include "quire.selectorOf" (list $ .) | nindent 14 }}
        {{- end }}
        {{- toYaml $clients | nindent 8 }}
    - ports: [{port: 9644, protocol: TCP}]
      from: {{- $policy.monitoring | default $namespace | toYaml | nindent 8 }}
    {{- range include "quire.listeners" . | fromJson }}
    - ports: [{port: {{ int .port }}, protocol: TCP}]
      {{- /* A load balancer or a node may replace a client's address, so the source ranges do not apply here. */}}
      {{- if or .allowFrom (ne (toString (.service).type) "LoadBalancer") }}
      from: {{- .allowFrom | default $clients | toYaml | nindent 8 }}
      {{- end }}
    {{- end }}
{{- if (.Values.console).enabled }}
{{- $console := .Values.console }}
{{- $isPublished := or ($console.ingress).host $console.publicUrl (eq (toString ($console.service).type) "LoadBalancer") }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{- include "quire.metadata" (list . (print $name "-console") dict) | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- include "quire.selectorOf" (list . "-console") | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 9640, protocol: TCP}]
      {{- if or $policy.console (not $isPublished) }}
      from: {{- $policy.console | default $namespace | toYaml | nindent 8 }}
      {{- end }}
{{- end }}
{{- end }}
