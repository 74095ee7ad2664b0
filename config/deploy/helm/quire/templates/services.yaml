{{- $name := include "quire.name" . }}
{{- $listeners := include "quire.listeners" . | fromJson -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "quire.labels" . | nindent 4 }}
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
metadata:
  name: {{ $pod }}-{{ $listenerName }}
  labels: {{- include "quire.labels" $ | nindent 4 }}
  {{- with $listener.service.annotations }}
  annotations: {{- toYaml . | replace "$(POD_NAME)" $pod | nindent 4 }}
  {{- end }}
spec:
  type: {{ $listener.service.type }}
  publishNotReadyAddresses: true
  selector:
    statefulset.kubernetes.io/pod-name: {{ $pod }}
  ports:
    - {name: kafka-{{ $listenerName }}, port: {{ int $listener.port }}, protocol: TCP}
{{- end }}
{{- end }}
{{- end }}
