{{- /*
The Job is not a hook: with --wait, Helm runs hooks only once all pods are ready, and the console and a parent chart's applications wait
for this Job. A Job cannot be changed, so each revision has one of another name. The values are in the name for tools that apply the
output of 'helm template', whose revision is always 1.
*/}}
{{- if include "quire.hasJob" . }}
{{- $name := include "quire.name" . }}
{{- $job := printf "%s-apply-%s" $name (list .Release.Revision .Chart.Version .Values | toJson | sha256sum | trunc 8) }}
{{- $apply := .Values.apply | default dict }}
{{- $container := include "quire.clientContainer" (list . $apply.resources) }}
{{- $wait := print "--wait=" ($apply.wait | default "30m") }}
{{- $profile := "/run/quire-profile/admin.toml" }}
{{- $users := list }}
{{- $passwords := list }}
{{- range $number, $user := .Values.users }}
{{- $declared := omit $user "passwordSecret" }}
{{- with $user.passwordSecret }}
{{- $file := printf "password-%d" $number }}
{{- $_ := set $declared "password_file" $file }}
{{- $passwords = append $passwords (include "quire.secretFile" (list . "password" $file)) }}
{{- end }}
{{- $users = append $users $declared }}
{{- end }}
{{- $declarations := dict "users" $users }}
{{- with .Values.groups }}{{ $_ := set $declarations "groups" . }}{{ end }}
{{- range list "topics" "permissions" "quotas" }}{{ $_ := set $declarations . (get $.Values . | default list) }}{{ end -}}
# The Job writes the key ca.crt.
apiVersion: v1
kind: ConfigMap
metadata: {{- include "quire.metadata" (list . (print $name "-authority") dict) | nindent 2 }}
---
apiVersion: v1
kind: ConfigMap
metadata: {{- include "quire.metadata" (list . $job dict) | nindent 2 }}
data:
  values.json: {{ toPrettyJson $declarations | toJson }}
---
apiVersion: batch/v1
kind: Job
metadata: {{- include "quire.metadata" (list . $job dict) | nindent 2 }}
spec:
  backoffLimit: 3
  template:
    metadata: {{- include "quire.podMetadata" (list . "-apply" $apply) | nindent 6 }}
    spec:
      {{- include "quire.podSpec" (list . $apply) | nindent 6 }}
      serviceAccountName: {{ $name }}-apply
      # Failed pods stay, with their logs.
      restartPolicy: Never
      initContainers:
        - name: rollout
          {{- nindent 10 $container }}
          args:
            - kubernetes
            - rollout
            - --account=/run/quire-account
            - --namespace={{ .Release.Namespace }}
            - --stateful-set={{ $name }}
            - {{ $wait }}
          volumeMounts:
            - {name: quire-account, mountPath: /run/quire-account, readOnly: true}
        - name: profile
          {{- nindent 10 $container }}
          args:
            - kubernetes
            - profile
            - --members={{ include "quire.members" . }}
            - --secret-file=/run/quire/secret
            - --out={{ $profile }}
            - {{ $wait }}
          volumeMounts:
            - {name: profile, mountPath: {{ dir $profile }}}
            - {name: secret, mountPath: /run/quire, readOnly: true}
        - name: authority
          {{- nindent 10 $container }}
          args:
            - kubernetes
            - authority
            - --profile={{ $profile }}
            - --account=/run/quire-account
            - --namespace={{ .Release.Namespace }}
            - --config-map={{ $name }}-authority
          volumeMounts:
            - {name: profile, mountPath: {{ dir $profile }}}
            - {name: quire-account, mountPath: /run/quire-account, readOnly: true}
      containers:
        - name: apply
          {{- nindent 10 $container }}
          args:
            - apply
            - /run/quire-apply/values.json
            - --profile={{ $profile }}
            - {{ $wait }}
            {{- with $apply.prune }}
            - --prune={{ join "," . }}
            {{- end }}
            {{- if $apply.allowDataLoss }}
            - --allow-data-loss
            {{- end }}
            {{- if $apply.allowAccessLoss }}
            - --allow-access-loss
            {{- end }}
            {{- if $apply.allowWiderAccess }}
            - --allow-wider-access
            {{- end }}
            {{- if $apply.dryRun }}
            - --dry-run
            {{- end }}
          volumeMounts:
            - {name: profile, mountPath: {{ dir $profile }}}
            - {name: declarations, mountPath: /run/quire-apply, readOnly: true}
      volumes:
        - {name: profile, emptyDir: {medium: Memory}}
        - {{ include "quire.secretVolume" . }}
        - {{- include "quire.accountVolume" . | nindent 10 }}
        - name: declarations
          projected:
            sources:
              - configMap: {name: {{ $job }}}
              {{- range $passwords }}
              - {{ . }}
              {{- end }}
{{- end }}
