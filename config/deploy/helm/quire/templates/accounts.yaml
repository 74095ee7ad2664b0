{{- $name := include "quire.name" . }}
{{- $account := include "quire.serviceAccount" . }}
{{- $hasRoles := ne (toString (.Values.rbac).create) "false" }}
{{- if or (.Values.serviceAccount).create (and $account (not .Values.serviceAccountName)) }}
---
apiVersion: v1
kind: ServiceAccount
metadata: {{- include "quire.metadata" (list . $account .Values.serviceAccount) | nindent 2 }}
{{- end }}
{{- if and (.Values.racks).enabled $hasRoles }}
{{- $role := printf "%s:%s:racks" .Release.Namespace $name }}
{{- $metadata := omit (include "quire.metadata" (list . $role dict) | fromYaml) "namespace" }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {{- toYaml $metadata | nindent 2 }}
rules:
  - {apiGroups: [""], resources: [nodes], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {{- toYaml $metadata | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ quote $role }}}
subjects:
  - {kind: ServiceAccount, name: {{ quote $account }}, namespace: {{ quote .Release.Namespace }}}
{{- end }}
{{- if include "quire.hasJob" . }}
{{- $metadata := include "quire.metadata" (list . (print $name "-apply") dict) }}
---
apiVersion: v1
kind: ServiceAccount
metadata: {{- nindent 2 $metadata }}
{{- if $hasRoles }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- nindent 2 $metadata }}
rules:
  - {apiGroups: [""], resources: [configmaps], resourceNames: [{{ $name }}-authority], verbs: [patch]}
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: [{{ quote $name }}], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- nindent 2 $metadata }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-apply}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}-apply, namespace: {{ quote .Release.Namespace }}}
{{- end }}
{{- end }}
