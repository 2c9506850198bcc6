{{- $name := include "ferrymq.name" . }}
{{- $backup := .Values.backup | default dict }}
{{- if and (or $backup.schedule $backup.restore) (not $backup.existingClaim) }}
{{- fail "set backup.existingClaim to the volume claim for the backups" }}
{{- end }}
{{- if and $backup.restore .Release.IsUpgrade }}
{{- fail "backup.restore works only in a new release: upgrade without it" }}
{{- end }}
{{- $jobs := dict "shrink" "pre-upgrade,pre-rollback" "setup" "post-install,post-upgrade,post-rollback" }}
{{- if $backup.restore }}
{{- $_ := set $jobs "restore" "post-install" }}
{{- end }}
{{- range $job, $hooks := $jobs }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-{{ $job }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "ferrymq.labels" $ | nindent 4 }}
  annotations:
    helm.sh/hook: {{ $hooks }}
    helm.sh/hook-delete-policy: before-hook-creation
    {{- if eq $job "restore" }}
    helm.sh/hook-weight: "-1"
    {{- end }}
    argocd.argoproj.io/hook: {{ eq $job "shrink" | ternary "PreSync" "PostSync" }}
spec: {{- include "ferrymq.job" (list $ $job) | nindent 2 }}
{{- end }}
{{- /* A restore needs an empty cluster, and backups of that cluster must not replace the good ones. */}}
{{- if not $backup.restore }}
---
# This job is no hook of Helm: with --wait, those run only when the applications of the release are ready,
# which need their logins first. A job cannot be changed, so each revision has its own.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-init-{{ .Release.Revision }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "ferrymq.labels" . | nindent 4 }}
  annotations:
    argocd.argoproj.io/hook: Sync
    helm.toolkit.fluxcd.io/driftDetection: disabled # Flux would start it again after its TTL
spec: {{- include "ferrymq.job" (list . "init") | nindent 2 }}
{{- if $backup.schedule }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ trunc 45 $name }}-backup
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "ferrymq.labels" . | nindent 4 }}
spec:
  schedule: {{ quote $backup.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec: {{- include "ferrymq.job" (list . "backup") | nindent 6 }}
{{- end }}
{{- end }}
