package image

import (
	"cmp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/ferrymq/ferrymq/server/config"
)

const advancedConfig = "/etc/rabbitmq/advanced.config"

func TestEverySettingThatKeepsOutGuestIsAGuard(t *testing.T) {
	conf := func(text string) service { return service{rabbitConf: text} }
	terms := func(text string) service { return service{advancedConfig: "[{rabbit, [\n" + text + "\n]}]."} }
	cacheOver := func(backend string) service {
		return terms("{auth_backends, [rabbit_auth_backend_cache]}]}, {rabbitmq_auth_backend_cache, [{cached_backend, " + backend + "}")
	}
	boundTo := func(host string) service { return service{elasticConfs[0]: `rest-sqs.bind-hostname = "` + host + `"`} }
	for name, services := range map[string][]service{
		"auth_backends": {
			conf("auth_backends.1 = ldap"), conf("auth_backends.1 = rabbit_auth_backend_oauth2\nauth_backends.2 = http"),
			conf("auth_backends.1 = internal_loopback"), conf("auth_backends.1.authn = internal\nauth_backends.1.authz = ldap"),
			conf("auth_backends.1 = cache\nauth_cache.cached_backend = ldap"), conf("auth_backends.1 = $(MISSING)"),
			{rabbitConf: "auth_backends.1 = internal", rabbitConfDir + "/20.conf": "auth_backends.1 = ldap"},
			cacheOver("rabbit_auth_backend_ldap"), cacheOver("{rabbit_auth_backend_internal, rabbit_auth_backend_http}"),
			conf("auth_backends.1 = cache\nauth_cache.cached_backend.authn = ldap\nauth_cache.cached_backend.authz = internal"),
			conf("auth_backends.1 = cache\nauth_cache.cached_backend = $(MISSING)"),
			terms("{auth_backends, [ % not rabbit_auth_backend_internal\n rabbit_auth_backend_ldap]}"),
			terms("{auth_backends, [{rabbit_auth_backend_ldap, rabbit_auth_backend_internal}]}"),
			{"RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": "+S 2 -rabbit auth_backends [rabbit_auth_backend_http]"},
			{rabbitEnv: `SERVER_START_ARGS="-rabbit auth_backends [rabbit_auth_backend_http]"`},
			{"RABBITMQ_SERVER_ERL_ARGS": "-config /my", "/my.config": "[{rabbit, [{auth_backends, [rabbit_auth_backend_ldap]}]}]."},
		},
		"auth_mechanisms": {
			conf("auth_mechanisms.1 = EXTERNAL"), terms("{auth_mechanisms, ['EXTERNAL']}"),
			conf("auth_mechanisms.1 = ANONYMOUS\nanonymous_login_user = none"), terms(`{auth_mechanisms, ['ANONYMOUS']}, {anonymous_login_user, <<"app">>}`),
		},
		"listeners.tcp": {
			conf("listeners.tcp = none\nlisteners.ssl.default = 5671"), conf("listeners.tcp.1 = 127.0.0.1:5672\nlisteners.tcp.2 = ::1:5672"),
			conf("listeners.tcp.inner = 10.0.0.1:5672"),
		},
		"tcp_listeners":  {terms("{tcp_listeners, []}"), terms(`{tcp_listeners, [{{127,0,0,1}, 5672}, {"::1", 5672}]}`)},
		"loopback_users": {conf("loopback_users.guest = true"), terms(`{loopback_users, [<<"guest">>]}`)},
		"default_user":   {terms(`{default_user, <<"app">>}`), terms(`{default_user, <<"guest-2">>}`)},
		"IP_ADDRESS":     {{"RABBITMQ_NODE_IP_ADDRESS": "127.0.0.1"}, {rabbitEnv: "NODE_IP_ADDRESS=127.0.0.1"}},
		"/d/users.txt":   {{rabbitConf: "load_definitions = /d", "/d/a.json": "{}", "/d/users.txt": `{"users":[]}`}},
		"ENABLE_LDAP":    {{"RABBITMQ_ENABLE_LDAP": "yes"}},
		"bind-hostname":  {boundTo("127.0.0.1"), boundTo("localhost"), boundTo("[::1]")},
	} {
		for _, s := range services {
			assert.ErrorContains(t, s.founding(t).Guard, name, s)
		}
	}
	for _, s := range []service{
		conf("auth_backends.1 = ldap\nauth_backends.2 = internal"), conf("auth_backends.1 = cache\nauth_cache.cached_backend = internal"),
		conf("auth_backends.1.authn = internal\nauth_backends.1.authz = rabbit_auth_backend_internal"),
		conf("auth_mechanisms.1 = EXTERNAL\nauth_mechanisms.2 = AMQPLAIN"), conf("# auth_backends.1 = ldap"),
		conf("auth_mechanisms.1 = ANONYMOUS"), conf("anonymous_login_user = none"), // guest has PLAIN there
		conf("loopback_users.guest = false\nloopback_users.admin = true"), conf("loopback_users = none"),
		conf("listeners.tcp.default = 5672"), conf("listeners.tcp.1 = 0.0.0.0:5672"), conf("listeners.tcp.1 = :::5672\nmqtt.listeners.tcp = none"),
		{rabbitConf: "listeners.tcp.default = $(PORT)", "PORT": "5672"},
		{rabbitConf: "loopback_users.guest = true", advancedConfig: "[{rabbit, [{loopback_users, []}]}]."},
		terms(`{tcp_listeners, [{"0.0.0.0", 5672}]}, {default_user, <<"guest">>}, %% {auth_backends, [rabbit_auth_backend_ldap]}`),
		terms("{auth_backends, [rabbit_auth_backend_ldap, rabbit_auth_backend_internal]}]}, {rabbitmq_mqtt, [{tcp_listeners, []}"),
		{"RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": `-rabbit loopback_users "[]"`, "RABBITMQ_NODE_IP_ADDRESS": "0.0.0.0", "RABBITMQ_ENABLE_LDAP": "no"},
		boundTo("0.0.0.0"), boundTo("elasticmq"), boundTo("172.18.0.2"),
		cacheOver("rabbit_auth_backend_internal"), conf("auth_backends.1 = cache"),
		{advancedConfig: "[{rabbit, [{auth_backends, [rabbit_auth_backend_cache]}]}].", rabbitConf: "auth_cache.cached_backend = internal"},
		{"RABBITMQ_SECURE_PASSWORD": "yes", "RABBITMQ_LOGS": "-"}, // Bitnami's Compose file, whose password is well known
	} {
		f := s.founding(t)
		assert.NoError(t, cmp.Or(f.Guard, f.Unused, f.Mistake), s)
	}
	assert.Contains(t, boundTo("localhost").founding(t).GuardRemedy, "bind-hostname")
}

func TestAnonymousIsOffUnlessRabbitMQTakesItForGuest(t *testing.T) {
	conf := func(text string) service { return service{rabbitConf: text} }
	terms := func(text string) service { return service{advancedConfig: "[{rabbit, [" + text + "]}]."} }
	type result struct {
		off   bool
		named string // in the warning
	}
	for want, services := range map[result][]service{
		{}: {
			{}, conf("anonymous_login_user = guest\nanonymous_login_pass = guest"), conf("# anonymous_login_user = none"),
			conf("auth_mechanisms.1 = PLAIN\nauth_mechanisms.2 = ANONYMOUS"), terms("{auth_mechanisms, ['PLAIN', 'ANONYMOUS']}"),
			{rabbitConf: "anonymous_login_user = none", advancedConfig: `[{rabbit, [{anonymous_login_user, <<"guest">>}]}].`},
		},
		{off: true}: {
			conf("anonymous_login_user = none\nanonymous_login_pass = s3cret"), terms("{anonymous_login_user, none}"),
			conf("auth_mechanisms.1 = PLAIN\nanonymous_login_user = app"), terms("{auth_mechanisms, ['PLAIN', 'AMQPLAIN']}"),
			{"RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": "-rabbit anonymous_login_user none"},
		},
		{true, "anonymous_login_user"}: {
			conf("anonymous_login_user = app"), conf("anonymous_login_user = $(MISSING)"), terms(`{anonymous_login_user, <<"guest-2">>}`),
		},
		{true, "anonymous_login_pass"}: {conf("anonymous_login_pass = s3cret"), terms(`{anonymous_login_pass, <<"!s3cret">>}`)},
	} {
		for _, s := range services {
			r := s.reader(t)
			c := config.Default()
			c.Founding = r.read("", true)
			named, _, _ := strings.Cut(r.otherAnonymous(), " in /etc/")
			assert.Equal(t, want, result{!c.OffersAnonymous(), named}, s)
		}
	}
}

func TestPasswordInRabbitMQsFileOfVariablesIsNotIgnored(t *testing.T) {
	for _, line := range []string{"DEFAULT_PASS=s3cret", "RABBITMQ_DEFAULT_USER=app", `SERVER_START_ARGS='-rabbit default_pass "s3cret"'`} {
		assert.Error(t, service{rabbitEnv: line}.founding(t).Unused, line)
	}
}

func TestDefaultQueueTypeIsReadInEveryForm(t *testing.T) {
	for _, s := range []service{
		{rabbitConf: "default_queue_type = quorum"}, {rabbitConf: "default_queue_type = rabbit_quorum_queue"},
		{advancedConfig: "[{rabbit, [{default_queue_type, rabbit_quorum_queue}]}]."},
	} {
		assert.True(t, s.founding(t).QuorumByDefault, s)
	}
	assert.Zero(t, service{rabbitConf: "default_queue_type = classic"}.founding(t))
	assert.ErrorContains(t, service{rabbitConf: "default_queue_type = stream"}.founding(t).Mistake, "default_queue_type")
}
