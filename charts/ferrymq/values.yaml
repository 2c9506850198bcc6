# README.md and docs/operations/kubernetes.md have examples.

image:
  # `make image` builds ferrymq:local. Push it to your registry, or load it into your cluster.
  repository: ferrymq
  tag: local
  pullPolicy: IfNotPresent
# global.imagePullSecrets are added to these. A global registry is not used: name yours in image.repository.
imagePullSecrets: []

# 1, or 3 to 9. If you lower it, a job first drains and removes the last nodes.
replicas: 3

# For a laptop: pods may share a machine, and request little CPU and memory.
singleMachine: false

# Kubernetes does not let an upgrade change these. README.md has the steps to a larger volume.
persistence:
  size: 10Gi
  storageClass: "" # empty: the default class

resources:
  requests:
    cpu: 500m # a node that gets no CPU time causes elections
  limits:
    memory: 1Gi

# Holds the cluster at this machine version, which keeps a downgrade possible. 0: no limit.
machineVersion: 0

# Further flags of `ferry server`, such as --log-format=json, and further variables.
extraArgs: []
extraEnv: []
# Further volumes of the nodes.
extraVolumes: []
extraVolumeMounts: []
# Further objects of the release, as maps or texts. They are rendered as templates.
extraObjects: []

auth:
  # The administrator. Each upgrade applies a password that you have given or changed.
  username: ferry
  password: "" # empty: generated once
  # A secret of yours with that password.
  existingSecret: ""
  existingPasswordKey: password
  # A secret of yours with cluster.key, sqs.key, helm.password and prometheus.password.
  # Empty: they are generated once, and cannot be changed.
  existingKeysSecret: ""
  # Accept tokens and SQS keys on plain connections, because an ingress or a mesh ends TLS.
  tokensWithoutTLS: false

# Either existingSecret or issuerRef turns on TLS.
tls:
  # A secret with tls.crt, tls.key and ca.crt. The certificate must name *.NAME-headless.NAMESPACE.svc.
  existingSecret: ""
  # An issuer of cert-manager, such as {name: my-ca, kind: ClusterIssuer}.
  issuerRef: {}
  # Further names for the certificate of that issuer.
  dnsNames: []

# Single sign-on: see docs/operations/sso.md. It needs tls or auth.tokensWithoutTLS. A change restarts the nodes.
oidc:
  # The address at which browsers reach the console, for the button "Sign in".
  consoleURL: ""
  issuers: []
  # - issuer: https://id.example.com/realms/main
  #   audience: ferrymq
  #   users: ["ops:groups=mq-admins"] # USER:CLAIM=VALUE; the first match counts
  #   # The others are optional.
  #   nameClaim: email
  #   ca: TEXT # the CAs of the issuer's certificate, as PEM
  #   keys: TEXT # a JSON key set, in place of discovery
  #   clientID: ferrymq # adds the button; only one issuer can have it
  #   existingClientSecret: mq-oidc # a secret of yours, with the key "client-secret"
  #   scopes: [openid, email, groups]

# The text of a file for `ferry apply`: FerryMQ's YAML, or RabbitMQ's export. Each upgrade applies it.
definitions: ""
# Or a secret of yours, with that text under the key "definitions".
existingDefinitionsSecret: ""

backup:
  # A volume claim of yours for the files.
  existingClaim: ""
  schedule: "" # such as "0 3 * * *"; empty: no backups
  keep: 7 # older files of this release are deleted
  # Only for an install: a file of that volume, and then flags of `ferry backup restore`.
  restore: []

service:
  type: ClusterIP
  annotations: {}
  nodePorts: {} # such as {amqp: 30672, api: 31672}

# For the console, SQS and HTTP. AMQP cannot pass an ingress.
ingress:
  enabled: false
  host: ""
  className: ""
  annotations: {}
  tlsSecret: "" # the certificate of the host

metrics:
  # Adds the read-only user prometheus, as serviceMonitor also does.
  enabled: false
  # The next two need the Prometheus Operator. The labels are those that Prometheus or Grafana selects.
  serviceMonitor:
    enabled: false
    labels: {}
  rules:
    enabled: false
    labels: {}
  dashboard:
    enabled: false
    labels:
      grafana_dashboard: "1"

# Replaces the rule that each node needs a machine of its own. Separate machines are then only preferred.
affinity: {}

# These apply to the pods of nodes and of jobs.
nodeSelector: {}
tolerations: []
priorityClassName: ""
podLabels: {}
podAnnotations: {}
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
# Leaves out that user and those groups, because OpenShift assigns them.
openshift: false

# Replaces "ferrymq" in names and selectors. Set it before the install, because selectors cannot change.
nameOverride: ""
# Replaces the name of the objects, which is RELEASE-ferrymq.
fullnameOverride: ""
