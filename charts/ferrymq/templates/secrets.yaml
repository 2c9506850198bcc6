{{- $name := include "ferrymq.name" . }}
{{- if and .Values.auth.password .Values.auth.existingSecret }}
{{- fail "set only one of auth.password and auth.existingSecret" }}
{{- end }}
{{- if and .Values.definitions .Values.existingDefinitionsSecret }}
{{- fail "set only one of definitions and existingDefinitionsSecret" }}
{{- end }}
{{- if not .Values.auth.existingSecret }}
{{- $old := (lookup "v1" "Secret" .Release.Namespace $name).data | default dict }}
{{- $password := $old.password }}
{{- /* password.generated has the hash of a generated password. Only a rollback replaces another password with it. */}}
{{- $generated := get $old "password.generated" }}
{{- if .Values.auth.password }}
{{- $password = b64enc .Values.auth.password }}
{{- $generated = "" }}
{{- else if not $password }}
{{- $password = randAlphaNum 24 | b64enc }}
{{- $generated = b64dec $password | sha256sum | b64enc }}
{{- end }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "ferrymq.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
data:
  password: {{ quote $password }}
  password.generated: {{ quote $generated }}
---
# A rollback repeats the jobs of an earlier revision. This secret tells them to apply its password in any case.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-rollback
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "ferrymq.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation
    argocd.argoproj.io/hook: Skip
data:
  target: {{ printf "%d %s" .Release.Revision (b64dec $generated) | b64enc | quote }}
{{- end }}
{{- if not .Values.auth.existingKeysSecret }}
{{- $old := (lookup "v1" "Secret" .Release.Namespace (include "ferrymq.keysSecret" .)).data | default dict }}
{{- if and (not $old) (include "ferrymq.hasData" .) }}
{{- fail (printf "the volume data-%s-0 exists, but the secret %s-keys does not: restore it, or set auth.existingKeysSecret (see \"Lost secrets\" in the chart's README)" $name $name) }}
{{- end }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-keys
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "ferrymq.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
# A render without lookup has other keys, which would lock out the jobs and all SQS clients.
immutable: true
data:
  {{- range list "cluster.key" "sqs.key" "helm.password" "prometheus.password" }}
  {{ . }}: {{ get $old . | default (randAlphaNum 43 | b64enc) | quote }}
  {{- end }}
{{- end }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-setup
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "ferrymq.labels" . | nindent 4 }}
data:
  revision: {{ toString .Release.Revision | b64enc | quote }}
  helm.username: {{ b64enc "helm" }}
  prometheus.username: {{ b64enc "prometheus" }}
  {{- with .Values.definitions }}
  definitions: {{ b64enc . | quote }}
  {{- end }}
