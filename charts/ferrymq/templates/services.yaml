{{- $nodePorts := .Values.service.nodePorts | default dict }}
{{- if and (or $nodePorts.amqp $nodePorts.api) (eq .Values.service.type "ClusterIP") }}
{{- fail "service.nodePorts needs the service.type NodePort or LoadBalancer" }}
{{- end -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ include "ferrymq.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "ferrymq.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "ferrymq.nodeLabels" . | nindent 4 }}
  ports:
    - {name: amqp, port: 5672, targetPort: amqp{{ with $nodePorts.amqp }}, nodePort: {{ . }}{{ end }}}
    - {name: api, port: 15672, targetPort: api{{ with $nodePorts.api }}, nodePort: {{ . }}{{ end }}}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "ferrymq.name" . }}-headless
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "ferrymq.labels" . | nindent 4 }}
    app.kubernetes.io/component: node
spec:
  clusterIP: None
  publishNotReadyAddresses: true # nodes must find each other before they are ready
  selector: {{- include "ferrymq.nodeLabels" . | nindent 4 }}
  ports:
    - {name: ferry, port: 7700, targetPort: ferry}
    - {name: gossip, port: 7701, targetPort: gossip}
    - {name: metrics, port: 7702, targetPort: metrics}
