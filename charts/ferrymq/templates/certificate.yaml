{{- if .Values.tls.issuerRef }}
{{- if .Values.tls.existingSecret }}
{{- fail "set only one of tls.existingSecret and tls.issuerRef" }}
{{- end }}
{{- $name := include "ferrymq.name" . -}}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "ferrymq.labels" . | nindent 4 }}
spec:
  secretName: {{ include "ferrymq.tlsSecret" . }}
  issuerRef: {{- toYaml .Values.tls.issuerRef | nindent 4 }}
  renewBefore: 1080h # 45 days, because nodes warn 30 days before a certificate expires
  privateKey: {algorithm: ECDSA}
  usages: [digital signature, server auth, client auth]
  dnsNames:
    - "*.{{ include "ferrymq.domain" . }}"
    - "*.{{ include "ferrymq.domain" . }}.cluster.local"
    - {{ $name }}
    - {{ $name }}.{{ .Release.Namespace }}
    - {{ $name }}.{{ .Release.Namespace }}.svc
    - {{ $name }}.{{ .Release.Namespace }}.svc.cluster.local
    {{- range .Values.tls.dnsNames }}
    - {{ quote . }}
    {{- end }}
{{- end }}
