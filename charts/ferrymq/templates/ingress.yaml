{{- if (.Values.ingress).enabled }}
{{- $host := required "set ingress.host" .Values.ingress.host -}}
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ include "ferrymq.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "ferrymq.labels" . | nindent 4 }}
  {{- with .Values.ingress.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- with .Values.ingress.className }}
  ingressClassName: {{ quote . }}
  {{- end }}
  {{- with .Values.ingress.tlsSecret }}
  tls: [{secretName: {{ quote . }}, hosts: [{{ quote $host }}]}]
  {{- end }}
  rules:
    - host: {{ quote $host }}
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service: {name: {{ include "ferrymq.name" . }}, port: {name: api}}
{{- end }}
