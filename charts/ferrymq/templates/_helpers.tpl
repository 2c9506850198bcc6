{{/* Not .Chart.Name, which an alias changes: the selector of a StatefulSet must stay the same. */}}
{{- define "ferrymq.app" -}}
{{ .Values.nameOverride | default "ferrymq" }}
{{- end -}}

{{/* The name of a StatefulSet has at most 52 characters. */}}
{{- define "ferrymq.name" -}}
{{- $app := include "ferrymq.app" . -}}
{{- $name := contains $app .Release.Name | ternary .Release.Name (printf "%s-%s" .Release.Name $app) -}}
{{- .Values.fullnameOverride | default $name | trunc 52 | trimSuffix "-" -}}
{{- end -}}

{{/* A pod has the host name POD.DOMAIN. */}}
{{- define "ferrymq.domain" -}}
{{ include "ferrymq.name" . }}-headless.{{ .Release.Namespace }}.svc
{{- end -}}

{{/* The number of nodes that form the cluster. It is the same for 3 to 9 replicas, so scaling restarts no pod. */}}
{{- define "ferrymq.founders" -}}
{{ min 3 (int .Values.replicas) }}
{{- end -}}

{{- define "ferrymq.passwordSecret" -}}
{{ .Values.auth.existingSecret | default (include "ferrymq.name" .) }}
{{- end -}}

{{- define "ferrymq.passwordKey" -}}
{{ empty .Values.auth.existingSecret | ternary "password" .Values.auth.existingPasswordKey }}
{{- end -}}

{{- define "ferrymq.keysSecret" -}}
{{ .Values.auth.existingKeysSecret | default (printf "%s-keys" (include "ferrymq.name" .)) }}
{{- end -}}

{{/* Empty without TLS. */}}
{{- define "ferrymq.tlsSecret" -}}
{{- if .Values.tls.issuerRef -}}
{{ include "ferrymq.name" . }}-tls
{{- else -}}
{{ .Values.tls.existingSecret }}
{{- end -}}
{{- end -}}

{{/* The end of a URL's scheme, as in amqps. */}}
{{- define "ferrymq.s" -}}
{{ if include "ferrymq.tlsSecret" . }}s{{ end }}
{{- end -}}

{{/* Not empty if the first node has a volume. Always empty in a render without lookup. */}}
{{- define "ferrymq.hasData" -}}
{{ if lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "data-%s-0" (include "ferrymq.name" .)) }}true{{ end }}
{{- end -}}

{{- define "ferrymq.releaseLabels" -}}
app.kubernetes.io/name: {{ include "ferrymq.app" . | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "ferrymq.nodeLabels" -}}
{{ include "ferrymq.releaseLabels" . }}
app.kubernetes.io/component: node
{{- end -}}

{{- define "ferrymq.labels" -}}
{{ include "ferrymq.releaseLabels" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end -}}

{{/* The settings that the pods of nodes and jobs share. */}}
{{- define "ferrymq.pod" -}}
enableServiceLinks: false # they could add variables that begin with FERRY_
automountServiceAccountToken: false
{{- $context := .Values.podSecurityContext }}
{{- if .Values.openshift }}
{{- $context = omit ($context | default dict) "runAsUser" "runAsGroup" "fsGroup" }}
{{- end }}
securityContext: {{- toYaml $context | nindent 2 }}
{{- $secrets := .Values.imagePullSecrets | default list }}
{{- $global := (.Values.global).imagePullSecrets | default list }}
{{- range kindIs "string" $global | ternary (list $global) $global }}
{{- $secrets = append $secrets (kindIs "string" . | ternary (dict "name" .) .) }}
{{- end }}
{{- with $secrets }}
imagePullSecrets: {{- uniq . | toYaml | nindent 2 }}
{{- end }}
{{- range $key := list "nodeSelector" "tolerations" "priorityClassName" }}
{{- with get $.Values $key }}
{{ $key }}: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}
{{- end -}}

{{- define "ferrymq.container" -}}
image: {{ printf "%s:%s" .Values.image.repository .Values.image.tag | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  readOnlyRootFilesystem: true
  allowPrivilegeEscalation: false
  capabilities: {drop: [ALL]}
{{- end -}}

{{/* The volume with which commands log in as the user helm. It takes a list: the context, and whether secrets may be missing. */}}
{{- define "ferrymq.loginVolume" -}}
{{- $optional := last . -}}
{{- with first . -}}
- name: login
  projected:
    defaultMode: 0440
    sources:
      - secret:
          name: {{ include "ferrymq.name" . }}-setup
          optional: {{ $optional }}
          items: [{key: helm.username, path: username}]
      - secret:
          name: {{ include "ferrymq.keysSecret" . }}
          optional: {{ $optional }}
          items: [{key: helm.password, path: password}]
      {{- with include "ferrymq.tlsSecret" . }}
      - secret:
          name: {{ . }}
          optional: {{ $optional }}
          items: [{key: ca.crt, path: ca.crt}]
      {{- end }}
{{- end -}}
{{- end -}}
