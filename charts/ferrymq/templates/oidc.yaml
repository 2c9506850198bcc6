{{- with (.Values.oidc).issuers }}
{{- $ownConfig := regexMatch "(?m)^--config(=|$)" (join "\n" $.Values.extraArgs) }}
{{- range $.Values.extraEnv }}
{{- $ownConfig = or $ownConfig (eq .name "FERRY_CONFIG") }}
{{- end }}
{{- if $ownConfig }}
{{- fail "set only one of oidc.issuers and a configuration file: your file can list the issuers under oidc-issuers" }}
{{- end }}
{{- if not (or (include "ferrymq.tlsSecret" $) $.Values.auth.tokensWithoutTLS) }}
{{- fail "oidc.issuers needs tls, or auth.tokensWithoutTLS behind an ingress or a mesh" }}
{{- end }}
{{- $files := dict }}
{{- $issuers := list }}
{{- $button := false }}
{{- range $i, $given := . }}
{{- if and .keys (or .ca .clientID) }}
{{- fail "an issuer with keys is never contacted, so it can have no ca and no clientID" }}
{{- end }}
{{- $issuer := dict "issuer" .issuer "audience" .audience "user" .users }}
{{- range $key, $value := dict "name-claim" .nameClaim "client-id" .clientID "scopes" .scopes }}
{{- with $value }}
{{- $_ := set $issuer $key . }}
{{- end }}
{{- end }}
{{- range $key, $text := pick . "ca" "keys" }}
{{- $file := printf "%s-%d" $key $i }}
{{- $_ := set $files $file $text }}
{{- $_ := set $issuer $key (print "/oidc/" $file) }}
{{- end }}
{{- if .existingClientSecret }}
{{- $_ := set $issuer "client-secret-file" "/oidc/client-secret" }}
{{- end }}
{{- if .clientID }}
{{- if $button }}
{{- fail "only one of oidc.issuers can have a clientID" }}
{{- end }}
{{- $button = true }}
{{- end }}
{{- $issuers = append $issuers $issuer }}
{{- end }}
{{- $config := dict "oidc-issuers" $issuers }}
{{- if $button }}
{{- $_ := set $config "console-url" (required "an issuer with a clientID needs oidc.consoleURL" $.Values.oidc.consoleURL) }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "ferrymq.name" $ }}-oidc
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "ferrymq.labels" $ | nindent 4 }}
data: {{- set $files "ferry.yaml" (toYaml $config) | toYaml | nindent 2 }}
{{- end }}
