{{/* The spec of a job. It takes a list: the context, and the first argument of files/job.sh. */}}
{{- define "ferrymq.job" -}}
{{- $job := last . }}
{{- $setup := has $job (list "init" "setup") }}
{{- $backups := has $job (list "backup" "restore") }}
{{- with first . }}
{{- $name := include "ferrymq.name" . }}
{{- $domain := include "ferrymq.domain" . }}
{{- $founders := list }}
{{- range until (include "ferrymq.founders" . | int) }}
{{- $founders = append $founders (printf "%s-%d.%s" $name . $domain) }}
{{- end }}
{{- /* A rollback and Argo CD cannot look up the present size, so the jobs get all names up to the schema's maximum. */}}
{{- $surplus := list }}
{{- range untilStep (int .Values.replicas) 9 1 }}
{{- $surplus = append $surplus (printf "%s-%d" $name .) }}
{{- end }}
{{- /* init runs during a rollout, and its definitions may need the new version. */ -}}
backoffLimit: {{ eq $job "init" | ternary 6 1 }}
{{- if $backups }}
activeDeadlineSeconds: 43200
{{- else }}
activeDeadlineSeconds: 3600
{{- end }}
{{- if ne $job "backup" }}
ttlSecondsAfterFinished: 3600
{{- end }}
template:
  metadata:
    {{- $labels := set (include "ferrymq.releaseLabels" . | fromYaml) "app.kubernetes.io/component" $job }}
    labels: {{- merge $labels .Values.podLabels | toYaml | nindent 6 }}
    {{- with .Values.podAnnotations }}
    annotations: {{- toYaml . | nindent 6 }}
    {{- end }}
  spec:
    {{- include "ferrymq.pod" . | nindent 4 }}
    restartPolicy: Never
    terminationGracePeriodSeconds: 1 # the shell ignores SIGTERM, and a replaced job must not go on
    containers:
      - name: {{ $job }}
        {{- include "ferrymq.container" . | nindent 8 }}
        command:
          - sh
          - -c
          - | {{- .Files.Get "files/job.sh" | replace "\r" "" | trim | nindent 12 }}
          - job.sh
        args: {{ concat (list $job) (eq $job "restore" | ternary (.Values.backup).restore list) | toJson }}
        env:
          - {name: FERRY_CREDENTIALS, value: /login}
          - {name: FERRY_URL, value: "ferry{{ include "ferrymq.s" . }}://{{ join "," $founders }}"}
          - {name: DOMAIN, value: {{ quote $domain }}}
          {{- if $backups }}
          - {name: PREFIX, value: {{ quote $name }}}
          - {name: REPLICAS, value: {{ quote .Values.replicas }}}
          - {name: KEEP, value: {{ .Values.backup.keep | default 7 | int | quote }}}
          {{- else }}
          - {name: REVISION, value: {{ quote .Release.Revision }}}
          - {name: SURPLUS, value: {{ join " " $surplus | quote }}}
          - {name: ADMIN_LOGIN, value: {{ quote .Values.auth.username }}}
          # The built-in user admin cannot have a password, but another user can have that login name.
          - {name: ADMIN_USER, value: {{ eq .Values.auth.username "admin" | ternary "administrator" .Values.auth.username | quote }}}
          {{- end }}
        resources:
          requests: {cpu: 50m, memory: 64Mi}
          {{- if not $backups }}
          limits: {memory: 512Mi}
          {{- else if ((.Values.resources).limits).memory }}
          limits: {memory: {{ toJson .Values.resources.limits.memory }}} # a backup has the index of a node
          {{- end }}
        volumeMounts:
          - {name: login, mountPath: /login, readOnly: true}
          {{- if $setup }}
          - {name: setup, mountPath: /setup, readOnly: true}
          - {name: tmp, mountPath: /tmp}
          {{- else if $backups }}
          - {name: backups, mountPath: /backups}
          {{- end }}
    volumes:
      {{- /* The job shrink runs before the secrets of its release exist. */}}
      {{- include "ferrymq.loginVolume" (list . (eq $job "shrink")) | nindent 6 }}
      {{- if $backups }}
      - name: backups
        persistentVolumeClaim: {claimName: {{ quote .Values.backup.existingClaim }}}
      {{- else if $setup }}
      - name: tmp
        emptyDir: {medium: Memory}
      - name: setup
        projected:
          defaultMode: 0440
          sources:
            - secret:
                name: {{ $name }}-setup
                items: [{key: revision, path: revision}]
            - secret:
                name: {{ include "ferrymq.passwordSecret" . }}
                items:
                  - {key: {{ include "ferrymq.passwordKey" . | quote }}, path: password}
                  {{- if not .Values.auth.existingSecret }}
                  - {key: password.generated, path: password.generated}
            - secret:
                name: {{ $name }}-rollback
                optional: true
                items: [{key: target, path: password.rollback}]
                  {{- end }}
            {{- if or .Values.metrics.enabled .Values.metrics.serviceMonitor.enabled }}
            - secret:
                name: {{ include "ferrymq.keysSecret" . }}
                items: [{key: prometheus.password, path: prometheus.password}]
            {{- end }}
            {{- if or .Values.definitions .Values.existingDefinitionsSecret }}
            - secret:
                name: {{ .Values.existingDefinitionsSecret | default (printf "%s-setup" $name) }}
                items: [{key: definitions, path: definitions}]
            {{- end }}
      {{- end }}
{{- end }}
{{- end }}
