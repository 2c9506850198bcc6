# Three secured nodes. docs/operations/kubernetes.md describes the secret that they need.
apiVersion: v1
kind: Service
metadata:
  name: ferry
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: ferry}
  ports:
    - {name: clients, port: 7700}
    - {name: web, port: 7702}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: ferry
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: ferry}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: ferry
spec:
  serviceName: ferry
  replicas: 3
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: ferry}
  template:
    metadata:
      labels: {app: ferry}
    spec:
      enableServiceLinks: false # they would add variables that begin with FERRY_
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        seccompProfile: {type: RuntimeDefault}
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: ferry}
      containers:
        - name: ferry
          image: ferrymq:local
          env:
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
          args:
            - server
            - --secure=/secure
            - --tls-cert=/secure/$(POD).pem
            - --tls-key=/secure/$(POD).key
            - --advertise=$(POD).ferry.$(NAMESPACE).svc:7700
            - --advertise-gossip=$(POD_IP):7701
            - --join=ferry:7701
            - --bootstrap-expect=3
          resources:
            requests: {cpu: 500m} # a node that gets no CPU time causes elections
            limits: {memory: 1Gi}
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          livenessProbe:
            httpGet: {path: /livez, port: 7702}
            timeoutSeconds: 3
          readinessProbe:
            httpGet: {path: "/readyz?voter", port: 7702}
            periodSeconds: 2
            timeoutSeconds: 3
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: secure, mountPath: /secure, readOnly: true}
      volumes:
        - name: secure
          secret: {secretName: ferry, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
