{{- if eq (toString .Values.enabled) "false" }}
{{- fail (printf "enabled is false; give the dependency in the parent's Chart.yaml 'condition: %s.enabled'" .Chart.Name) }}
{{- end }}
{{- if not .Values.image }}
{{- fail "image is not set; build the image, push it to your registry, and add --set image=NAME:TAG" }}
{{- end }}
{{- if eq (int .Values.replicas) 2 }}
{{- fail "replicas must be 1, or at least 3: two brokers lose their quorum when either stops" }}
{{- end }}
{{- $name := include "quire.name" . }}
{{- $listeners := include "quire.listeners" . | fromJson }}
{{- $racks := .Values.racks | default dict }}
{{- $rackLabel := $racks.nodeLabel | default "topology.kubernetes.io/zone" }}
{{- if and $racks.enabled ((.Values.config).broker).rack }}
{{- fail "config.broker.rack would put all brokers in one rack; remove it, or disable racks" }}
{{- end }}
{{- $mirror := include "quire.mirror" . | fromJson }}
{{- $archive := include "quire.archive" . | fromJson }}
{{- $oauth := .Values.oauth | default dict -}}
apiVersion: apps/v1
kind: StatefulSet
metadata: {{- include "quire.metadata" (list . $name (pick .Values "annotations")) | nindent 2 }}
spec:
  serviceName: {{ $name }}
  replicas: {{ int .Values.replicas }}
  # No pod is ready without the others, so OrderedReady would never start the second one. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  updateStrategy: {{- .Values.updateStrategy | default (dict "type" "RollingUpdate") | toYaml | nindent 4 }}
  {{- with .Values.minReadySeconds }}
  minReadySeconds: {{ int . }}
  {{- end }}
  selector:
    matchLabels: {{- include "quire.selector" . | nindent 6 }}
  template:
    metadata: {{- include "quire.podMetadata" (list . "" .Values) | nindent 6 }}
    spec:
      {{- include "quire.podSpec" (list . (omit .Values "affinity")) | nindent 6 }}
      {{- with include "quire.serviceAccount" . }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds | default 60 | int }}
      affinity: {{- include "quire.affinity" . | nindent 8 }}
      {{- with include "quire.spread" (list . $rackLabel) | fromYamlArray }}
      topologySpreadConstraints: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- if or $racks.enabled .Values.initContainers }}
      initContainers:
        {{- if $racks.enabled }}
        # The broker itself then needs no token, and restarts while the API server is down.
        - name: rack
          {{- include "quire.container" (list . .Values.resources) | nindent 10 }}
          args:
            - kubernetes
            - rack
            - --node=$(NODE_NAME)
            - --label={{ $rackLabel }}
            - --account=/run/quire-account
            - --out=/run/quire-rack/quire.toml
          env:
            - name: NODE_NAME
              valueFrom:
                fieldRef: {fieldPath: spec.nodeName}
          volumeMounts:
            - {name: quire-account, mountPath: /run/quire-account, readOnly: true}
            - {name: quire-rack, mountPath: /run/quire-rack}
        {{- end }}
        {{- with .Values.initContainers }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- end }}
      containers:
        - name: broker
          {{- include "quire.container" (list . .Values.resources) | nindent 10 }}
          args:
            - broker
            - --data=/var/lib/quire
            - --members={{ include "quire.members" . }}
            - --secret-file=/run/quire/secret
            {{- if $racks.enabled }}
            - --config=/run/quire-rack/quire.toml
            {{- end }}
            {{- range .Values.args }}
            - {{ quote . }}
            {{- end }}
          {{- with .Values.envFrom }}
          envFrom: {{- toYaml . | nindent 12 }}
          {{- end }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            # For 'kubectl exec POD -- quire ...'.
            - name: QUIRE_PROFILE
              value: /var/lib/quire/client-profile.toml
            {{- range $variable, $value := include "quire.options" . | fromJson }}
            - name: {{ $variable }}
              value: {{ quote $value }}
            {{- end }}
            {{- with (.Values.archive).keySecret }}
            - name: QUIRE_ARCHIVE_ACCESS_KEY_ID
              valueFrom:
                secretKeyRef: {name: {{ quote .name }}, key: {{ .idKey | default "AWS_ACCESS_KEY_ID" | quote }}}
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
          startupProbe: {{- include "quire.probe" (list "/healthz" 2 1800 .Values.startupProbe) | nindent 12 }}
          livenessProbe: {{- include "quire.probe" (list "/healthz" 10 6 .Values.livenessProbe) | nindent 12 }}
          # Ready means that the broker's replicas are in sync. Rolling updates and the disruption budget rely on it; routing does not.
          readinessProbe: {{- include "quire.probe" (list "/readyz?in_sync&scope=broker" 2 1 .Values.readinessProbe) | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/quire}
            - {name: secret, mountPath: /run/quire, readOnly: true}
            {{- range $volume, $isUsed := dict "mirror" $mirror.files "archive" $archive.files
              "rack" $racks.enabled "account" $oauth.kubernetes "oauth" $oauth.authoritySecret "tls" (.Values.tls).existingSecret }}
            {{- if $isUsed }}
            - {name: quire-{{ $volume }}, mountPath: /run/quire-{{ $volume }}, readOnly: true}
            {{- end }}
            {{- end }}
            {{- with .Values.volumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
        {{- with .Values.sidecars }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      volumes:
        - {{ include "quire.secretVolume" . }}
        {{- if or $racks.enabled $oauth.kubernetes }}
        - {{- include "quire.accountVolume" . | nindent 10 }}
        {{- end }}
        {{- if $racks.enabled }}
        - {name: quire-rack, emptyDir: {medium: Memory}}
        {{- end }}
        {{- with $mirror.files }}
        - name: quire-mirror
          projected:
            sources: {{ toJson . }}
        {{- end }}
        {{- with $archive.files }}
        - name: quire-archive
          projected:
            sources: {{ toJson . }}
        {{- end }}
        {{- with $oauth.authoritySecret }}
        - name: quire-oauth
          projected:
            sources: [{{ include "quire.secretFile" (list . "ca.crt" "ca.crt") }}]
        {{- end }}
        {{- with (.Values.tls).existingSecret }}
        - name: quire-tls
          secret: {secretName: {{ quote . }}, defaultMode: 288}
        {{- end }}
        {{- with .Values.volumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
        {{- include "quire.fields" (list 8 (pick .Values.storage "labels" "annotations")) }}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ quote .Values.storage.size }}
