package image

import (
	"cmp"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/server/config"
	"github.com/ferrymq/ferrymq/transport/access"
)

// service has the variables of a container, and its files by their absolute paths.
type service map[string]string

func (s service) founding(t *testing.T) config.Founding { return s.reader(t).read("", true) }

func (s service) reader(t *testing.T) *foundingReader {
	r := &foundingReader{root: t.TempDir(), env: func(name string) string { return s[name] }}
	for name, text := range s {
		if path := filepath.Join(r.root, name); name[0] == '/' {
			require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o700))
			require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
		}
	}
	return r
}

func TestContainerFindsItsPasswordInEverySource(t *testing.T) {
	const conf = "# ours\ndefault_user = shop\ndefault_pass = s3cret\n"
	wide := func(text string) string { return "\xff\xfe" + strings.Join(strings.Split(text, ""), "\x00") + "\x00" }
	for closesVolume, services := range map[bool][]service{
		true: {
			{"FERRY_USER": "shop", "FERRY_PASSWORD": "s3cret", "RABBITMQ_DEFAULT_PASS_FILE": "/missing"},
			{"RABBITMQ_DEFAULT_USER": "shop", "RABBITMQ_DEFAULT_PASS": "s3cret", "RABBITMQ_PASSWORD": "other", rabbitConf: "default_pass = $(NO)"},
			{rabbitConf: conf + "mqtt.default_pass = other\n# default_pass: old", "/etc/rabbitmq/advanced.config": "%% {default_pass, x}"},
			{rabbitConf: "cluster_name = shop\ndefault_user = $(cluster_name)\ndefault_pass = s$(A)r$(B)", "A": "3c", "B": "et"},
		},
		false: {
			{"RABBITMQ_USERNAME": "shop", "RABBITMQ_PASSWORD": "s3cret"},
			{"RABBITMQ_USERNAME": "shop", "RABBITMQ_PASSWORD_FILE": "/p", "/p": "s3cret"},
			{"RABBITMQ_DEFAULT_USER_FILE": "/u", "/u": "shop\n", "RABBITMQ_DEFAULT_PASS_FILE": "/p", "/p": wide("s3cret\r\n")},
			{"RABBITMQ_CONFIG_FILE": "/c/my.conf", "/c/my.conf": conf},
			{"RABBITMQ_CONFIG_FILE": "/c/my", "/c/my.conf": conf},
			{rabbitEnv: "NODENAME=a\nCONFIG_FILE=\"/c/my\"\n", "/c/my.conf": conf},
			{"RABBITMQ_CONFIG_FILES": "/c", "/c/my.conf": conf},
			{"/bitnami/rabbitmq/conf/custom.conf": conf},
			{rabbitConf: "include more/*.conf", "/etc/rabbitmq/more/a.conf": conf},
			{rabbitConf: wide(conf)},
			{rabbitConf: strings.ReplaceAll(conf, "\n", "\r")},
		},
	} {
		for _, s := range services {
			f := s.founding(t)
			require.NoError(t, cmp.Or(f.Mistake, f.Unused), s)
			require.Equal(t, "shop:s3cret", f.Login+":"+f.Password.Reveal(), s)
			require.Equal(t, closesVolume, f.UserAtAnyStart, s)
		}
	}
	require.Equal(t, "guest", service{"RABBITMQ_DEFAULT_PASS": "s3cret", "RABBITMQ_USERNAME": "of-a-program"}.founding(t).Login)
	require.Equal(t, "user", service{"RABBITMQ_PASSWORD": "s3cret"}.founding(t).Login)
}

func TestPasswordThatCannotBeReadIsReportedWithoutItsText(t *testing.T) {
	for want, s := range map[string]service{
		"PASS_FILE: no such file": {"RABBITMQ_DEFAULT_PASS_FILE": "s3cret"},
		"one line":                {"FERRY_PASSWORD_FILE": "/p", "/p": "s3cret\nmore"},
		"has no password":         {"RABBITMQ_USERNAME": "shop"},
		"HASHED_PASSWORD":         {"RABBITMQ_HASHED_PASSWORD": "s3cret"},
		"ERL_ARGS":                {"RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": `-rabbit default_pass "s3cret"`},
		"/my is missing":          {"RABBITMQ_CONFIG_FILE": "/my"},
		"conf:1: the name":        {rabbitConf: "default_pass = $(s3cret)"},
		"has no value":            {rabbitConf: "default_pass = s3cret$(default_pass)"},
		"is empty":                {rabbitConf: "default_pass = #s3cret"},
		"encrypted":               {rabbitConf: "default_pass = encrypted:s3cret"},
		"conf:2: a password":      {rabbitConf: "\ndefault_pass: s3cret"},
		"conf:1: a password":      {rabbitConf: "default_users.shop.password = s3cret"},
		"neither UTF-8":           {rabbitConf: "d\x00e\x00"},
		"too many":                {rabbitConf: "include rabbitmq.conf"},
		"config:1: a password":    {"/etc/rabbitmq/rabbitmq.config": `[{rabbit, [{default_pass, <<"s3cret">>}]}].`},
		definitionsVariable:       {"/etc/rabbitmq/rabbitmq.config": `[{rabbit, [{load_definitions, "/d.json"}]}].`},
	} {
		f := s.founding(t)
		require.Empty(t, f.Login, s)
		require.ErrorContains(t, f.Unused, want)
		require.NotContains(t, f.Unused.Error(), "s3cret")
	}
}

func TestContainerTakesItsUserAndDefinitionsFromRabbitMQsSettings(t *testing.T) {
	f := service{
		rabbitDefinitions:          "",
		rabbitConf:                 "\ufeffdefault_user=shop\r\ndefault_pass = old\n# default_vhost = no\nheartbeat = 5",
		rabbitConfDir + "/10.conf": " default_pass = 'a#=b'\nmanagement.load_definitions = /opt/d.json # ours",
	}.founding(t)
	require.Equal(t, []string{"shop", "a#=b", "", "/opt/d.json"}, []string{f.Login, f.Password.Reveal(), f.Vhost, f.Definitions})
	require.True(t, f.DefinitionsAtAnyStart)
	require.Equal(t, config.Founding{Definitions: "/app/load_definition.json"}, service{"RABBITMQ_LOAD_DEFINITIONS": "yes"}.founding(t))
}

func TestServerTakesThePasswordOnlyForANewCluster(t *testing.T) {
	for _, c := range []struct {
		env        service
		login      string
		withoutTLS bool
	}{
		{service{"FERRY_PASSWORD": "p"}, "guest", false},
		{service{"RABBITMQ_DEFAULT_PASS": "p"}, "", false},
		{service{containerVariable: "true", "RABBITMQ_DEFAULT_PASS": "p"}, "guest", true},
		{service{containerVariable: "true", "FERRY_PASSWORD": "p", "FERRY_PASSWORDS_WITHOUT_TLS": "false"}, "guest", false},
	} {
		c.env["FERRY_BOOTSTRAP_EXPECT"], c.env["FERRY_NODE"] = "1", "n1"
		p := Process{Env: func(name string) (string, bool) { return c.env[name], true }}
		got, err := p.ServerSettings(config.Register(pflag.NewFlagSet("server", pflag.ContinueOnError)))
		require.NoError(t, err)
		require.Equal(t, c.login, got.Founding.Login, c)
		require.Equal(t, c.withoutTLS, got.PasswordsWithoutTLS, c)
		require.False(t, got.Founding.UserAtAnyStart)
	}
}

func TestContainerNamesTheVariablesThatItIgnores(t *testing.T) {
	env := service{containerVariable: "true", "FERRY_PASSWORD": "", "RABBITMQ_VHOSTS": "a b"}
	var said strings.Builder
	p := Process{Err: &said, Env: func(name string) (string, bool) { text, set := env[name]; return text, set }}
	p.WarnOfIgnored()
	require.Contains(t, said.String(), "FERRY_PASSWORD is empty")
	require.Contains(t, said.String(), "RABBITMQ_VHOSTS")
	require.NotContains(t, said.String(), "RABBITMQ_DEFAULT_PASS")
}

func TestContainerWarnsThatRabbitMQsClusterIsNotFormed(t *testing.T) {
	for text, warns := range map[string]bool{
		"cluster_formation.peer_discovery_backend = dns":      true,
		"cluster_formation.classic_config.nodes.2 = rabbit@b": true,
		"# cluster_formation.peer_discovery_backend = dns":    false,
	} {
		file := filepath.Join(t.TempDir(), "cluster.conf")
		require.NoError(t, os.WriteFile(file, []byte(text), 0o600))
		env := service{containerVariable: "true", "RABBITMQ_CONFIG_FILE": file}
		var said strings.Builder
		var p Process
		p.Err, p.Env = &said, func(name string) (string, bool) { return env[name], env[name] != "" }
		p.Founding("", true)
		require.Equal(t, warns, strings.Contains(said.String(), file+":1 forms no cluster"), text)
	}
}

func TestGuestWithoutAPasswordHasRabbitMQs(t *testing.T) {
	for _, s := range []service{{"RABBITMQ_DEFAULT_USER": "guest"}, {rabbitConf: "default_user = guest"}} {
		f := s.founding(t)
		require.NoError(t, cmp.Or(f.Mistake, f.Unused), s)
		require.Equal(t, "guest:guest", f.Login+":"+f.Password.Reveal(), s)
		require.False(t, f.UserAtAnyStart, "an open volume stays open")
	}
	for _, s := range []service{
		{"FERRY_USER": "guest"}, {"RABBITMQ_USERNAME": "guest"},
		{"RABBITMQ_DEFAULT_USER": "guest", "RABBITMQ_DEFAULT_PASS_FILE": "/missing"},
		{rabbitConf: "default_user = guest\ndefault_pass: other"},
	} {
		require.Empty(t, s.founding(t).Login, s)
		require.Error(t, s.founding(t).Unused, s)
	}
}

func TestDirectoriesThatDockerMountsForMissingFilesAreSkipped(t *testing.T) {
	r := foundingReader{root: t.TempDir(), env: func(string) string { return "" }}
	require.NoError(t, os.MkdirAll(filepath.Join(r.root, rabbitDefinitions), 0o700))
	require.Equal(t, rabbitDefinitions, r.read("", true).Definitions, "the only source of users must stop the start")
	require.NoError(t, os.Mkdir(filepath.Join(r.root, rabbitConf), 0o700))
	require.Equal(t, config.Founding{}, r.read("", true))
	require.ElementsMatch(t, []string{rabbitConf, rabbitDefinitions}, r.skipped)
}

func TestDefaultUserGetsTheTagsAndPermissionsOfRabbitMQsSettings(t *testing.T) {
	account := func(configure, write, read string, tags ...string) *access.Account {
		return &access.Account{Tags: tags, Permissions: []access.Permission{{Vhost: "shop", Configure: configure, Write: write, Read: read}}}
	}
	for text, want := range map[string]*access.Account{
		"": nil,
		"default_user_tags.administrator = true\ndefault_user_tags.management = true\ndefault_permissions.read = ^.*$": nil,
		"default_user_tags.management = true":                                 account(".*", ".*", ".*", "management"),
		"default_user_tags.administrator = false":                             account(".*", ".*", ".*"),
		"default_permissions.configure = ''\ndefault_permissions.write = ^a$": account("", "^a$", ".*", "administrator"),
	} {
		s := service{rabbitConf: text, "RABBITMQ_DEFAULT_VHOST": "shop"}
		require.Equal(t, want != nil, s.founding(t).Unused != nil, "without a password, every client is an administrator: %s", text)
		s["RABBITMQ_DEFAULT_PASS"] = "s3cret"
		f := s.founding(t)
		require.NoError(t, cmp.Or(f.Mistake, f.Unused), text)
		require.Equal(t, want, f.Account, text)
	}
}

func TestTagsAndPermissionsThatCannotBeReadAreAMistake(t *testing.T) {
	const erlang = advancedConfig
	for _, s := range []service{
		{rabbitConf: "default_user_tags.administrator = no"},
		{rabbitConf: "default_user_tags.administrator: false"},
		{rabbitConf: "default_user_tags = management"},
		{rabbitConf: "default_permissions.read = $(MISSING)"},
		{rabbitConf: "default_permissions.reed = ^$"},
		{erlang: `[{rabbit, [{default_user_tags, [management]}]}].`},
		{erlang: `{default_user_tags, [administrator]}, {default_permissions, [<<"^$">>, <<".*">>, <<".*">>]}`},
	} {
		require.ErrorContains(t, s.founding(t).Unused, "/etc/rabbitmq/", s)
		s["RABBITMQ_DEFAULT_PASS"] = "s3cret"
		require.ErrorContains(t, s.founding(t).Mistake, "/etc/rabbitmq/", s)
	}
	defaults := `{default_user_tags, [administrator]}, {default_permissions, [<<".*">>, <<".*">>, <<".*">>]} % {default_user_tags, []}`
	require.Equal(t, config.Founding{}, service{erlang: defaults}.founding(t))
}

func TestElasticMQsFileCountsWithoutOtherDefinitions(t *testing.T) {
	for _, elasticConf := range []string{"/opt/elasticmq.conf", "/etc/elasticmq/elasticmq.conf"} {
		r := foundingReader{env: func(string) string { return "" }, root: t.TempDir()}
		require.Empty(t, r.read("", true).Definitions)
		require.NoError(t, os.MkdirAll(filepath.Join(r.root, filepath.Dir(elasticConf)), 0o700))
		require.NoError(t, os.WriteFile(filepath.Join(r.root, elasticConf), nil, 0o600))
		require.Equal(t, elasticConf, r.read("", true).Definitions)
		require.True(t, r.read("", true).QueuesAtAnyStart)
		require.Empty(t, r.read("/queues.yml", true).Definitions)
	}
}

func TestValueThatIsNotUTF8IsRefusedWithItsLine(t *testing.T) {
	const comment = "# gr\xfc\xdfe\n"
	for text, want := range map[string]string{
		"default_pass = s3cret\xe4":                               "conf:2: the value is not UTF-8",
		"default_user = j\xf6rg\ndefault_pass = s3cret":           "conf:2: the value is not UTF-8",
		"default_pass = $(a)\na = s3cret\xe4":                     "conf:2: the value is not UTF-8",
		"default_permissions.read = ^\xe4\ndefault_pass = s3cret": "conf:2: the value is not UTF-8",
		"default_user_tags.b\xfcro = true\ndefault_pass = s3cret": "conf:2: tags and permissions in this form",
		"default_vhost = b\xfcro":                                 "conf:2: the value is not UTF-8",
	} {
		f := service{rabbitConf: comment + text}.founding(t)
		err := cmp.Or(f.Mistake, f.Unused)
		require.ErrorContains(t, err, want, text)
		require.NotContains(t, err.Error(), "s3cret")
	}
	require.ErrorContains(t, service{"FERRY_PASSWORD_FILE": "/p", "/p": "s3cret\xe4"}.founding(t).Mistake, "UTF-8")

	f := service{rabbitConf: comment + "cluster_name = b\xfcro\ndefault_pass = s3cretä " + comment}.founding(t)
	require.NoError(t, cmp.Or(f.Mistake, f.Unused))
	require.Equal(t, "s3cretä", f.Password.Reveal())
}

func TestSettingWithoutAnEqualsSignIsNotSkipped(t *testing.T) {
	for _, line := range []string{"default_user: shop", "default_vhost\u00a0= shop", "default_queue_type quorum", "auth_backends.1: ldap", "loopback_users.guest: true"} {
		require.ErrorContains(t, service{rabbitConf: "\n" + line}.founding(t).Unused, "conf:2: want `key = value`", line)
	}
	require.Zero(t, service{advancedConfig: "[{rabbit, [{\nloopback_users, []}]}]."}.founding(t))
}
