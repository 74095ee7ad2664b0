{{- $name := include "quire.name" . }}
{{- $listeners := include "quire.listeners" . | fromJson -}}
apiVersion: v1
kind: Service
metadata: {{- include "quire.metadata" (list . $name .Values.service) | nindent 2 }}
spec:
  clusterIP: None
  # Brokers must find each other before any is ready, and clients need the others while one is down.
  publishNotReadyAddresses: true
  selector: {{- include "quire.selector" . | nindent 4 }}
  ports:
    # Brokers serve 9440 over UDP too. It is listed once, because Helm and kubectl merge ports by number when they upgrade.
    # A headless Service forwards nothing, so unlisted ports work.
    - {name: clients, port: 9440, protocol: TCP}
    - {name: peers, port: 9441, protocol: UDP}
    - {name: admin, port: 9644, protocol: TCP}
    {{- range $listenerName, $listener := $listeners }}
    - {name: kafka-{{ $listenerName }}, port: {{ int $listener.port }}, protocol: TCP}
    {{- end }}
{{- range $listenerName, $listener := $listeners }}
{{- if $listener.service }}
{{- range $number := until (int $.Values.replicas) }}
{{- $pod := printf "%s-%d" $name $number }}
---
apiVersion: v1
kind: Service
{{- $service := toJson $listener.service | replace "$(POD_NAME)" $pod | fromJson }}
metadata: {{- include "quire.metadata" (list $ (printf "%s-%s" $pod $listenerName) $service) | nindent 2 }}
spec:
  {{- include "quire.fields" (list 2 (omit $service "labels" "annotations")) }}
  publishNotReadyAddresses: true
  selector:
    statefulset.kubernetes.io/pod-name: {{ $pod }}
  ports:
    - {name: kafka-{{ $listenerName }}, port: {{ int $listener.port }}, protocol: TCP}
{{- end }}
{{- end }}
{{- with $listener.bootstrap }}
{{- /* It inherits from the pods' Services, so that it is never more public than they are by omission. */}}
{{- $inherited := $listener.service | default dict | deepCopy }}
{{- range $map := pick $inherited "labels" "annotations" }}
{{- range $key, $value := $map }}{{ if contains "$(POD_NAME)" $value }}{{ $_ := unset $map $key }}{{ end }}{{ end }}
{{- end }}
{{- $service := mergeOverwrite $inherited (omit . "host") }}
---
apiVersion: v1
kind: Service
metadata: {{- include "quire.metadata" (list $ (printf "%s-%s-bootstrap" (trunc 43 $name) $listenerName) $service) | nindent 2 }}
spec:
  {{- include "quire.fields" (list 2 (omit $service "labels" "annotations")) }}
  # Brokers that restart while another is down serve, but are not ready.
  publishNotReadyAddresses: true
  selector: {{- include "quire.selector" $ | nindent 4 }}
  ports:
    - {name: kafka-{{ $listenerName }}, port: {{ int $listener.port }}, protocol: TCP}
{{- end }}
{{- end }}
