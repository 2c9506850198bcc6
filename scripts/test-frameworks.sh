#!/bin/sh
# test-frameworks.sh [EVENT[/FRAMEWORK]]: takes real frameworks through the events of an ordinary week.
# Run it with debian13.sh. It installs the frameworks that are missing, or fails and names them.
set -u
cd "$(dirname "$0")/.." || exit 1

target=test-frameworks
. scripts/need.sh
. scripts/parts.sh

for module in aio_pika boto3 celery pycurl; do
	need "python3-$(echo $module | tr _ -)" /usr/bin/python3 -c "import $module"
done
symfony=/usr/share/php/Symfony/Component jars=/usr/share/java
need php-cli test -x /usr/bin/php
need php-amqp /usr/bin/php --ri amqp
need php-symfony-amqp-messenger test -d $symfony/Messenger/Bridge/Amqp
need php-symfony-dependency-injection test -d $symfony/DependencyInjection
need php-symfony-event-dispatcher test -d $symfony/EventDispatcher
need ruby-bunny /usr/bin/ruby -e 'require "bunny"'
need rubocop command -v rubocop
need default-jdk-headless test -x /usr/bin/javac
need librabbitmq-client-java test -f $jars/amqp-client.jar
need libslf4j-java test -f $jars/slf4j-simple.jar
need checkstyle command -v checkstyle

sources=scripts/doors/testdata # test-clients.sh checks those in Python
classes=$dir:$jars/amqp-client.jar:$jars/slf4j-api.jar:$jars/slf4j-simple.jar

# Google's rules only warn. The manifests of Debian's jars name optional jars, hence -path.
java_build() {
	/usr/bin/javac -Xlint:all,-path -Werror -cp "$classes" -d "$dir" $sources/Week.java &&
		checkstyle -c /usr/share/checkstyle/google_checks.xml -o "$dir/style" $sources/Week.java &&
		! grep WARN "$dir/style"
}

frameworks() (
	export CLASSPATH="$classes"
	cd scripts/doors && tests -tags long -v -timeout 40m -run "^TestFrameworks\$/$1" -table "$dir/table"
)

echo cells=0 >"$dir/table"
part php /usr/bin/php -l $sources/week_symfony.php # Debian 13 has no checker of its style
part ruby rubocop --cache false --enable-pending-cops --format quiet $sources/week_bunny.rb
part java java_build
part build build
part frameworks frameworks "${1:-}"

printf '\n%s\n\n' "$(cat "$dir/times")"
sed '$d' "$dir/table"
[ -z "$failed" ] && verdict=ok || verdict=FAILED
echo "$target: $(tail -n 1 "$dir/table") $verdict"
[ $verdict = ok ]
