#!/bin/sh
# Writes the files that the image has besides ferry and its base: root.sh DIRECTORY
# The last stage of the Dockerfile only copies them, so that it needs no shell.
set -eu
umask 022
root=${1:?usage: $0 DIRECTORY}
mkdir -p "$root"
cp "$(dirname "$0")/THIRD-PARTY.txt" "$root"
CGO_ENABLED=0 GOOS=linux go build -buildvcs=false -trimpath -gcflags=all=-dwarf=false -ldflags '-s -w' \
	-o "$root/usr/libexec/ferry/health" "$(dirname "$0")/health/main.go"
cd "$root"

# As in RabbitMQ's image, a container may run as any user.
mkdir -p data var/lib/rabbitmq etc/rabbitmq/conf.d usr/local/bin usr/libexec/ferry
chmod 1777 data var/lib/rabbitmq
printf '%s\n' root:x:0:0::/root:/bin/sh rabbitmq:x:999:999::/var/lib/rabbitmq:/bin/sh nobody:x:65534:65534::/:/bin/false >etc/passwd
printf '%s\n' root:x:0: rabbitmq:x:999: nobody:x:65534: nogroup:x:65534: >etc/group

# The public CAs verify OpenID Connect issuers. Nodes and users are verified only by --tls-ca.
mkdir -p etc/ssl/certs
for bundle in /etc/ssl/certs/ca-certificates.crt /etc/pki/tls/certs/ca-bundle.crt /etc/ssl/cert.pem; do
	[ ! -s $bundle ] || break
done
cat "$bundle" >etc/ssl/certs/ca-certificates.crt || { echo "$0: install the package ca-certificates" >&2 && exit 1; }

# `docker cp` needs this directory for elasticmq.conf, and BusyBox lacks it.
mkdir -p opt

# See cmd/ferry/internal/image/programs.go.
for program in docker-entrypoint.sh nc rabbitmq-diagnostics rabbitmq-plugins rabbitmq-server rabbitmqctl; do
	ln -sf /ferry "usr/local/bin/$program"
done
ln -sf /ferry usr/libexec/ferry/bash
ln -sf /ferry usr/libexec/ferry/curl
