# shellcheck shell=sh
# The jobs of the chart: job.sh shrink|init|setup|backup|restore.
# The first three run before, while and after Helm changes the objects. setup repeats init, because Helm
# reports only the failure of a hook. Both may run at the same time.
# SURPLUS has the names of the nodes that the value replicas leaves out.
set -eu

fail() {
	echo "$*" >&2
	exit 1
}

# retry COMMAND...: repeats a command while the cluster is unavailable, as during a rollout.
retry() {
	for _ in $(seq 20); do
		status=0
		"$@" || status=$?
		[ $status = 4 ] || [ $status = 5 ] || break
		sleep 2
	done
	return "$status"
}

# await SECONDS COMMAND...: repeats a command until it succeeds.
await() {
	end=$(($(date +%s) + $1))
	shift
	until "$@"; do
		[ "$(date +%s)" -lt $end ] || return 1
		sleep 2
	done
}

no_surplus_runs() {
	for node in $SURPLUS; do
		if nc -z -w 2 "$node.$DOMAIN" 7702 >/dev/null 2>&1; then
			return 1
		fi
	done
}

shrink() {
	# shellcheck disable=SC2086 # one argument for each node
	[ -z "$SURPLUS" ] || retry ferry cluster shrink $SURPLUS
}

# is_refused LOGIN FILE: reports whether the cluster refuses the password in the file.
is_refused() {
	login=$(mktemp -d)
	echo "$1" >"$login/username"
	cp "$2" "$login/password"
	chmod 600 "$login/password"
	[ ! -e /login/ca.crt ] || cp /login/ca.crt "$login"
	! retry ferry whoami --credentials "$login" >/dev/null 2>&1
}

# is_generated FILE: reports whether the chart made up the password in the file.
is_generated() {
	[ -e "$1.generated" ] && [ "$(sha256sum <"$1" | cut -d ' ' -f 1)" = "$(cat "$1.generated")" ]
}

# is_rolled_back FILE: reports whether a rollback has brought back the generated password in the file.
is_rolled_back() {
	[ -e "$1.rollback" ] && [ "$(cat "$1.rollback")" = "$REVISION $(cat "$1.generated")" ]
}

has_user() { retry ferry user list -o json | grep -qF "{\"name\":\"$1\","; }

set_password() { ferry user password "$1" --login "$2" <"$3"; }

# ensure_user USER LOGIN FILE RIGHT...: adds a user, and gives it the password in the file. A password
# that works is not set again, because that would close its connections.
ensure_user() {
	user=$1 name=$2 file=$3
	shift 3
	users=$(retry ferry user list -o json)
	is_refused "$name" "$file" || return 0
	if is_generated "$file" && ! is_rolled_back "$file" && echo "$users" | grep -qE "\"logins\":\[[^]]*\"$name\""; then
		echo "warning: $name keeps its password, which is not the generated one in the secret: set auth.password to change it"
		return
	fi
	has_user "$user" || retry ferry user add "$user" --no-token "$@" || has_user "$user"
	retry set_password "$user" "$name" "$file"
}

# changes USER PATTERN: reports whether $plan has such a line for the user.
changes() { printf '%s\n' "$plan" | sed -n "/^~ user $1\$/,/^[^ ]/p" | grep -qE "^ +($2)"; }

# Applies the definitions, unless they would break a login of the chart.
apply_definitions() {
	plan=$(retry ferry apply /setup/definitions --update-users --dry-run 2>&1) || [ $? = 15 ] || fail "$plan"
	if changes helm 'password:|admin: true'; then
		fail "the definitions would lock out helm, the user of the jobs: take it out of them"
	fi
	if [ -e /setup/prometheus.password ] && changes prometheus 'password:|look: \[>\]'; then
		fail "the definitions would lock out prometheus, the user for metrics: take it out of them"
	fi
	if changes "$ADMIN_USER" 'password:|admin: true' && ! is_refused "$ADMIN_LOGIN" /setup/password; then
		fail "the definitions would lock out $ADMIN_LOGIN, the administrator: set auth.username to a name that they do not have"
	fi
	await 10 retry ferry apply /setup/definitions --update-users # the other job may get in its way
}

await_login() {
	await 270 ferry whoami >/dev/null ||
		fail "cannot log in as helm: check that the pods are ready, and that helm.password is the one of the first start"
}

set_up() {
	await_login
	# Helm does not delete the job init of a failed upgrade.
	if [ "$(cat /setup/revision)" != "$REVISION" ]; then
		echo "another revision has replaced this one"
		exit
	fi
	ensure_user "$ADMIN_USER" "$ADMIN_LOGIN" /setup/password --admin
	[ ! -e /setup/prometheus.password ] || ensure_user prometheus prometheus /setup/prometheus.password --look '>'
	[ ! -e /setup/definitions ] || apply_definitions
}

case $1 in
shrink)
	if ferry cluster status >/dev/null; then # unlike a login, that needs a leader
		shrink
	elif no_surplus_runs; then
		# An upgrade must be able to repair a cluster, and Argo CD also runs this before the first start.
		echo "the cluster has no leader or does not answer, and no running node has to leave it"
	else
		fail "the cluster has no leader or does not answer, so its nodes cannot be removed: repair it before you lower replicas, and change TLS in an upgrade of its own"
	fi
	;;
init)
	set_up
	;;
setup)
	set_up
	# This removes the nodes that were down before. A node that still runs after this time
	# belongs to a later upgrade.
	await 60 no_surplus_runs || fail "more nodes run than the value replicas says: repeat the upgrade"
	shrink
	;;
backup)
	cd /backups
	own="$PREFIX-????-??-??T??????Z.ferry"
	find . -maxdepth 1 -name "$own.*.tmp" -mmin +60 -exec rm {} + # left by killed jobs
	retry ferry backup create "$PREFIX-$(date -u +%Y-%m-%dT%H%M%SZ).ferry"
	find . -maxdepth 1 -name "$own" | sort -r | tail -n "+$((KEEP + 1))" | xargs -r rm
	;;
restore)
	shift
	cd /backups
	[ -f "$1" ] || fail "there is no backup $1. The volume has: $(ls)"
	await_login
	for i in $(seq 0 $((REPLICAS - 1))); do
		await 270 wget -Y off -qO /dev/null "http://$PREFIX-$i.$DOMAIN:7702/readyz?voter" || fail "$PREFIX-$i is not ready"
	done
	ferry backup restore "$@"
	retry ferry whoami >/dev/null ||
		fail "the backup is restored, but its users lack this helm.password: see \"Lost secrets\" in the chart's README"
	;;
esac
