{{- if (.Values.console).enabled }}
{{- $console := .Values.console }}
{{- $name := print (include "quire.name" .) "-console" }}
{{- $selector := include "quire.selectorOf" (list . "-console") }}
{{- $service := $console.service | default dict }}
{{- $scheme := empty $console.tlsSecret | ternary "http" "https" }}
{{- if and (eq (toString $service.type) "LoadBalancer") (not (or $console.tlsSecret $console.publicUrl)) }}
{{- fail "a console behind a load balancer needs console.tlsSecret, or console.publicUrl if the load balancer serves HTTPS" }}
{{- end }}
{{- $registry := $console.schemaRegistry | default dict }}
{{- $identity := and $registry.tlsSecret (dict "name" $registry.tlsSecret) }}
{{- $variables := dict "QUIRE_SCHEMA_REGISTRY" $registry.url "QUIRE_SCHEMA_REGISTRY_USER" $registry.user }}
{{- $files := list }}
{{- range $variable, $source := dict
  "PASSWORD_FILE" (list $registry.passwordSecret "password")
  "TOKEN_FILE" (list $registry.tokenSecret "token")
  "AUTHORITY" (list $registry.authoritySecret "ca.crt")
  "CERTIFICATE" (list $identity "tls.crt")
  "KEY" (list $identity "tls.key") }}
{{- if first $source }}
{{- $file := print "registry-" (last $source) }}
{{- $files = append $files (include "quire.secretFile" (append $source $file)) }}
{{- $_ := set $variables (print "QUIRE_SCHEMA_REGISTRY_" $variable) (print "/run/quire/" $file) }}
{{- end }}
{{- end }}
{{- $env := list }}
{{- range $variable, $value := $variables }}
{{- /* Kubernetes reads $$ as $, and expands $(NAME). */}}
{{- if $value }}{{ $env = append $env (dict "name" $variable "value" (replace "$" "$$" $value)) }}{{ end }}
{{- end -}}
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "quire.metadata" (list . $name dict) | nindent 2 }}
spec:
  # Sessions are in the console's memory.
  replicas: 1
  selector:
    matchLabels: {{- nindent 6 $selector }}
  template:
    metadata: {{- include "quire.podMetadata" (list . "-console" $console) | nindent 6 }}
    spec:
      {{- include "quire.podSpec" (list . $console) | nindent 6 }}
      containers:
        - name: console
          {{- include "quire.clientContainer" (list . $console.resources) | nindent 10 }}
          args:
            - console
            - --login
            - --listen={{ .Values.listenAddress }}:9640
            - --broker={{ include "quire.members" . }}
            - --authority=/run/quire/ca.crt
            {{- with include "quire.consoleUrl" . }}
            - {{ print "--public-url=" . | quote }}
            {{- end }}
            {{- if $console.tlsSecret }}
            - --tls-certificate=/run/quire/tls.crt
            - --tls-key=/run/quire/tls.key
            {{- end }}
            {{- if $console.readOnly }}
            - --read-only
            {{- end }}
            {{- range $console.args }}
            - {{ quote . }}
            {{- end }}
          {{- include "quire.fields" (list 10 (dict "env" (concat $env ($console.env | default list)))) }}
          ports:
            - {name: console, containerPort: 9640, protocol: TCP}
          {{- range list "livenessProbe" "readinessProbe" }}
          {{ . }}:
            httpGet: {path: /healthz, port: console, scheme: {{ upper $scheme }}}
            timeoutSeconds: 5
          {{- end }}
          volumeMounts:
            - {name: quire, mountPath: /run/quire, readOnly: true}
            {{- with $console.volumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: quire
          projected:
            sources:
              # The pod starts once the Job has written this key.
              - configMap: {name: {{ include "quire.name" . }}-authority, items: [{key: ca.crt, path: ca.crt}]}
              {{- with $console.tlsSecret }}
              - {{ include "quire.secretFile" (list (dict "name" .) "tls.crt" "tls.crt") }}
              - {{ include "quire.secretFile" (list (dict "name" .) "tls.key" "tls.key") }}
              {{- end }}
              {{- range $files }}
              - {{ . }}
              {{- end }}
        {{- with $console.volumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
---
apiVersion: v1
kind: Service
metadata: {{- include "quire.metadata" (list . $name $service) | nindent 2 }}
spec:
  {{- include "quire.fields" (list 2 (omit $service "labels" "annotations")) }}
  selector: {{- nindent 4 $selector }}
  ports:
    - {name: {{ $scheme }}, port: 9640, protocol: TCP}
{{- if ($console.ingress).host }}
{{- $ingress := $console.ingress }}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {{- include "quire.metadata" (list . $name $ingress) | nindent 2 }}
spec:
  {{- include "quire.fields" (list 2 (dict "ingressClassName" $ingress.className)) }}
  tls:
    - hosts: [{{ quote $ingress.host }}]
      {{- include "quire.fields" (list 6 (dict "secretName" $ingress.tlsSecret)) }}
  rules:
    - host: {{ quote $ingress.host }}
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service: {name: {{ $name }}, port: {number: 9640}}
{{- end }}
{{- end }}
