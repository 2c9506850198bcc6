# The values and combinations that the manual has no example for.
replicas: 1
fullnameOverride: broker
imagePullSecrets: [{name: registry}]
extraEnv: [{name: FERRY_LOG_LEVEL, value: debug}]
auth: {existingSecret: mine, existingPasswordKey: rabbitmq-password}
tls:
  issuerRef: {name: ca, kind: ClusterIssuer}
existingDefinitionsSecret: definitions
service: {type: LoadBalancer, annotations: {example.com/internal: "true"}}
metrics:
  serviceMonitor: {enabled: true}
  rules: {enabled: true}
  dashboard: {enabled: true}
affinity:
  nodeAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      nodeSelectorTerms: [{matchExpressions: [{key: pool, operator: Exists}]}]
nodeSelector: {disk: ssd}
tolerations: [{key: broker, operator: Exists}]
priorityClassName: high
podLabels: {team: shop, app.kubernetes.io/component: broker}
podAnnotations: {example.com/mesh: "true"}
global: {imageRegistry: unused.example.com, imagePullSecrets: [registry, text, {name: map}]}
extraVolumes: [{name: scratch, emptyDir: {}}]
extraVolumeMounts: [{name: scratch, mountPath: /scratch}]
extraObjects:
  - {apiVersion: v1, kind: ServiceAccount, metadata: {name: "{{ .Release.Name }}-map"}}
  - |
    apiVersion: v1
    kind: ServiceAccount
    metadata:
      name: {{ .Release.Name }}-text
