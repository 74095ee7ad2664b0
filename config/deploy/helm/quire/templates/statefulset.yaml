{{- if not .Values.image }}
{{- fail "image is not set; build the image, push it to your registry, and add --set image=NAME:TAG" }}
{{- end }}
{{- if eq (int .Values.replicas) 2 }}
{{- fail "replicas must be 1, or at least 3: two brokers lose their quorum when either stops" }}
{{- end }}
{{- $name := include "quire.name" . }}
{{- $address := printf "$(POD_NAME).%s:9440" (include "quire.domain" .) }}
{{- $any := .Values.listenAddress }}
{{- $listeners := include "quire.listeners" . | fromJson }}
{{- $listen := list }}
{{- $advertise := list }}
{{- $security := list }}
{{- $ports := dict }}
{{- range $listenerName, $listener := $listeners }}
{{- $port := toString (int $listener.port) }}
{{- with get $ports $port }}
{{- fail (printf "the Kafka listeners %s and %s both use port %s; give each its own" . $listenerName $port) }}
{{- end }}
{{- $_ := set $ports $port $listenerName }}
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
  "QUIRE_KAFKA_LISTEN" (join "," $listen)
  "QUIRE_KAFKA_ADVERTISE" (join "," $advertise)
  "QUIRE_KAFKA_SECURITY" (join "," $security) }}
{{- range $section, $values := .Values.config }}
{{- range $option, $value := $values }}
{{- $variable := printf "QUIRE_%s_%s" $section $option | upper }}
{{- if hasKey $options $variable }}
{{- fail (printf "config.%s.%s is set by the chart; remove it from the values" $section $option) }}
{{- end }}
{{- /* toJson writes large numbers without an exponent. */}}
{{- $text := ternary (join "," $value) (toJson $value) (or (kindIs "string" $value) (kindIs "slice" $value)) }}
{{- $_ := set $options $variable $text }}
{{- end }}
{{- end -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "quire.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}
  replicas: {{ int .Values.replicas }}
  # No pod is ready without the others, so OrderedReady would never start the second one. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  selector:
    matchLabels: {{- include "quire.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "quire.selector" . | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      automountServiceAccountToken: {{ .Values.automountServiceAccountToken | default false }}
      enableServiceLinks: false
      # A stop waits for up to broker.drain_ms, and then syncs the logs.
      terminationGracePeriodSeconds: 60
      securityContext: {{- toYaml .Values.podSecurityContext | nindent 8 }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      affinity:
        podAntiAffinity:
          {{- if eq .Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "quire.selector" . | nindent 18 }}
          {{- end }}
          preferredDuringSchedulingIgnoredDuringExecution:
            {{- range list "topology.kubernetes.io/zone" "kubernetes.io/hostname" }}
            - weight: 100
              podAffinityTerm:
                topologyKey: {{ . }}
                labelSelector:
                  matchLabels: {{- include "quire.selector" $ | nindent 20 }}
            {{- end }}
      containers:
        - name: broker
          image: {{ quote .Values.image }}
          imagePullPolicy: {{ .Values.imagePullPolicy }}
          args:
            - broker
            - --data=/var/lib/quire
            - --members={{ include "quire.addresses" (list . $address) }}
            - --secret-file=/run/quire/secret
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            # For 'kubectl exec POD -- quire ...'.
            - name: QUIRE_PROFILE
              value: /var/lib/quire/client-profile.toml
            {{- range $variable, $value := $options }}
            - name: {{ $variable }}
              value: {{ quote $value }}
            {{- end }}
            {{- with .Values.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            # Also UDP, as in services.yaml. kubectl port-forward refuses a port that is listed only for UDP.
            - {name: clients, containerPort: 9440, protocol: TCP}
            - {name: peers, containerPort: 9441, protocol: UDP}
            - {name: admin, containerPort: 9644, protocol: TCP}
            {{- range $listenerName, $listener := $listeners }}
            - {name: kafka-{{ $listenerName }}, containerPort: {{ int $listener.port }}, protocol: TCP}
            {{- end }}
          # A broker with an empty volume opens the admin port once it has joined. It may have to wait long for the others.
          startupProbe:
            httpGet: {path: /healthz, port: admin}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 1800
          livenessProbe:
            httpGet: {path: /healthz, port: admin}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # Ready means that any one broker may stop. Rolling updates and the disruption budget rely on it; routing does not.
          readinessProbe:
            httpGet: {path: "/readyz?in_sync", port: admin}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 1
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/quire}
            - {name: secret, mountPath: /run/quire, readOnly: true}
            {{- with .Values.volumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: secret
          secret:
            secretName: {{ .Values.existingSecret | default $name | quote }}
            defaultMode: 288 # 0440
        {{- with .Values.volumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ quote .Values.storage.size }}
