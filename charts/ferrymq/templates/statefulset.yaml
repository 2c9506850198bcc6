{{- $tls := include "ferrymq.tlsSecret" . }}
{{- $domain := include "ferrymq.domain" . }}
{{- $issuers := (.Values.oidc).issuers }}
{{- $annotations := deepCopy (.Values.podAnnotations | default dict) }}
{{- if $issuers }}
{{- /* A node reads its issuers only at the start, so a change must replace the pods. */}}
{{- $_ := set $annotations "checksum/oidc" (toJson .Values.oidc | sha256sum) }}
{{- end }}
{{- $resources := deepCopy (.Values.resources | default dict) }}
{{- if .Values.singleMachine }}
{{- $_ := set $resources "requests" (dict "cpu" "100m" "memory" "128Mi") }}
{{- end -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "ferrymq.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "ferrymq.labels" . | nindent 4 }}
spec:
  serviceName: {{ include "ferrymq.name" . }}-headless
  replicas: {{ .Values.replicas }}
  podManagementPolicy: Parallel # the first pod is not ready until the others run
  selector:
    matchLabels: {{- include "ferrymq.nodeLabels" . | nindent 6 }}
  template:
    metadata:
      labels: {{- merge (include "ferrymq.nodeLabels" . | fromYaml) .Values.podLabels | toYaml | nindent 8 }}
      {{- with $annotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- include "ferrymq.pod" . | nindent 6 }}
      {{- $apart := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (include "ferrymq.nodeLabels" . | fromYaml)) }}
      {{- if .Values.affinity }}
      {{- $affinity := deepCopy .Values.affinity }}
      {{- $anti := $affinity.podAntiAffinity | default dict }}
      {{- $key := "preferredDuringSchedulingIgnoredDuringExecution" }}
      {{- $_ := set $anti $key (append (get $anti $key | default list) (dict "weight" 100 "podAffinityTerm" $apart)) }}
      affinity: {{- set $affinity "podAntiAffinity" $anti | toYaml | nindent 8 }}
      {{- else if not .Values.singleMachine }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution: {{- list $apart | toYaml | nindent 12 }}
      {{- end }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "ferrymq.nodeLabels" . | nindent 14 }}
      containers:
        - name: ferry
          {{- include "ferrymq.container" . | nindent 10 }}
          command:
            - sh
            - -c
            - | {{- .Files.Get "files/node.sh" | replace "\r" "" | trim | nindent 14 }}
            - node.sh
          args:
            - --node=$(POD)
            - --advertise=$(POD).{{ $domain }}:7700
            - --advertise-gossip=[$(POD_IP)]:7701
            - --join={{ $domain }}:7701
            - --cluster-key-file=/keys/cluster.key
            - --cluster-key-accept=/keys/cluster-accept.key
            - --sqs-key-file=/keys/sqs.key
            - --amqp=0.0.0.0:5672
            - --api=0.0.0.0:15672
            - --console=write
            {{- if $tls }}
            - --tls-cert=/tls/tls.crt
            - --tls-key=/tls/tls.key
            - --tls-ca=/tls/ca.crt
            {{- else }}
            - --passwords-without-tls
            {{- end }}
            {{- if .Values.auth.tokensWithoutTLS }}
            - --tokens-without-tls
            {{- end }}
            {{- if $issuers }}
            - --config=/oidc/ferry.yaml
            {{- end }}
            {{- with .Values.machineVersion }}
            - --machine-version={{ . }}
            {{- end }}
            {{- range .Values.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: FOUNDERS, value: {{ include "ferrymq.founders" . | quote }}}
            # Kubernetes 1.35 and later copy this label from the machine to the pod.
            - {name: FERRY_ZONE, valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}}
            # The cluster begins with the user of the jobs, which add the others.
            - {name: FERRY_USER, value: helm}
            - {name: FERRY_PASSWORD_FILE, value: /login/password}
            # For commands in kubectl exec.
            - {name: FERRY_CREDENTIALS, value: /login}
            - {name: FERRY_URL, value: "ferry{{ include "ferrymq.s" . }}://$(POD).{{ $domain }}"}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - {name: amqp, containerPort: 5672}
            - {name: api, containerPort: 15672}
            - {name: ferry, containerPort: 7700}
            - {name: gossip, containerPort: 7701}
            - {name: metrics, containerPort: 7702}
          resources: {{- toYaml $resources | nindent 12 }}
          startupProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 3
            failureThreshold: 300
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            timeoutSeconds: 3
          readinessProbe:
            # Plain /readyz also succeeds on a node that does not vote yet. A rollout would then stop the next one.
            httpGet: {path: "/readyz?voter", port: metrics}
            periodSeconds: 2
            timeoutSeconds: 3
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: run, mountPath: /run/ferry}
            - {name: keys, mountPath: /keys, readOnly: true}
            - {name: login, mountPath: /login, readOnly: true}
            {{- if $tls }}
            - {name: tls, mountPath: /tls, readOnly: true}
            {{- end }}
            {{- if $issuers }}
            - {name: ferry-oidc, mountPath: /oidc, readOnly: true}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: run
          emptyDir: {}
        - name: keys
          secret: {secretName: {{ include "ferrymq.keysSecret" . }}, defaultMode: 0440}
        {{- include "ferrymq.loginVolume" (list . false) | nindent 8 }}
        {{- if $tls }}
        - name: tls
          secret: {secretName: {{ $tls }}, defaultMode: 0440}
        {{- end }}
        {{- if $issuers }}
        - name: ferry-oidc
          projected:
            defaultMode: 0440
            sources:
              - configMap: {name: {{ include "ferrymq.name" . }}-oidc}
              {{- range $issuers }}
              {{- with .existingClientSecret }}
              - secret:
                  name: {{ quote . }}
                  items: [{key: client-secret, path: client-secret}]
              {{- end }}
              {{- end }}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ quote .Values.persistence.size }}}
