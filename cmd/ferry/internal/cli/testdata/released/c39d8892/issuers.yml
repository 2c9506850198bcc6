console-url: "https://localhost:7702"
oidc-issuers:
  - issuer: "https://localhost/realms/main"
    audience: "ferrymq"
    user: ["ops:groups=CN=mq,OU=it", "viewer:groups=developers"]
    name-claim: "email"
    ca: "issuer.pem"
    keys: ""
    client-id: "ferrymq"
    client-secret-file: "client-secret"
    scopes: ["email", "groups"]
  - issuer: "https://localhost/pods"
    audience: "ferrymq"
    user: ["shop:sub=system:serviceaccount:shop:worker"]
    name-claim: ""
    ca: ""
    keys: "kubernetes.jwks"
    client-id: ""
    client-secret-file: ""
    scopes: []
