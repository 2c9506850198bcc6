#!/bin/sh
# Records the settings for single sign-on that only a file can have: record-issuers.sh PROGRAM
# It writes issuers.yml into the present folder, as the released build prints them.
set -eu
"$1" server --print-config --config /dev/stdin <<'END' | grep -E '^(console-url:|oidc-issuers:| )' > issuers.yml
console-url: https://localhost:7702
oidc-issuers:
  - issuer: https://localhost/realms/main
    audience: ferrymq
    user: ["ops:groups=CN=mq,OU=it", "viewer:groups=developers"]
    name-claim: email
    ca: issuer.pem
    client-id: ferrymq
    client-secret-file: client-secret
    scopes: [email, groups]
  - issuer: https://localhost/pods
    audience: ferrymq
    user: ["shop:sub=system:serviceaccount:shop:worker"]
    keys: kubernetes.jwks
END
