package definitions_test

import (
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/dlclark/regexp2/v2"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client/definitions"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/access"
)

const secret = "s3cret"

var secretHash = func() string {
	sum := sha256.Sum256([]byte("salt" + secret))
	return base64.StdEncoding.EncodeToString(append([]byte("salt"), sum[:]...))
}()

func userEntry(name, more string) string {
	return fmt.Sprintf(`{"name":%q,"password_hash":%q%s}`, name, secretHash, more)
}

func permissionEntry(v vhost.Name, configure, write, read string) string {
	return fmt.Sprintf(`{"user":"u","vhost":%q,"configure":%q,"write":%q,"read":%q}`, v, configure, write, read)
}

// imported returns the user u of a file with these lists, or nil, and the notes.
func imported(t *testing.T, users, permissions, more string) (*access.User, string) {
	t.Helper()
	return importedBy(t, (*definitions.Document).AddUsers, users, permissions, more)
}

// importedWhole is like imported for a file in which the parts of rights do not fit.
func importedWhole(t *testing.T, users, permissions, more string) (*access.User, string) {
	t.Helper()
	return importedBy(t, (*definitions.Document).AddUsersWithWholeRights, users, permissions, more)
}

// importers has both ways in which a user gets its rights.
var importers = []func(t *testing.T, users, permissions, more string) (*access.User, string){imported, importedWhole}

type addUsers func(*definitions.Document, *access.Document, *access.Extras) (added, notes []string, err error)

func importedBy(t *testing.T, add addUsers, users, permissions, more string) (*access.User, string) {
	t.Helper()
	var to access.Document
	d := readExport(t, `{"rabbit_version":"4.1.0","users":[`+users+`],"permissions":[`+permissions+`]`+more+`}`)
	_, notes, err := add(d, &to, &access.Extras{})
	require.NoError(t, err)
	return to.User("u"), strings.Join(notes, "\n")
}

func TestPermissionsBecomePatterns(t *testing.T) {
	for _, c := range []struct {
		expression, want string
		noted            bool
	}{
		{".*", "/>", false}, {"^.+$", "/>", false}, {"", "", false}, {"^$", "", false},
		{"^(q1|q2|jobs)$", "jobs q1 q2", false}, {`^a\.(b|c)\..*|^d$`, "a.b.> a.c.> d", false},
		{`^a(\..*)?$`, "a a.>", false}, {`^amq\.gen.*`, "amq.gen-u.*", false}, {"^a b$", vhost.Default.Map("a b"), false},
		{"orders|bills", "bills orders", true}, {"^a.b$", "a.b", true}, {"^a-.*|^b$", "b", true},
		{`^vhost\..*`, "", true}, {`^a_b\.`, "", true}, {"^(?!secret).*", "", true}, {"*", "", true},
		{`^amq\.default$`, "", true}, {"^" + strings.Repeat("[ab]", 99), "", true},
	} {
		u, notes := importedWhole(t, userEntry("u", ""), permissionEntry("/", c.expression, c.expression, c.expression), "")
		assert.Equal(t, c.want, strings.Join(u.Consume, " "), c.expression)
		assert.Equal(t, u.Consume, u.Manage, c.expression)
		if !strings.Contains(c.expression, "gen") { // it has no exchange through which to fill them
			assert.Equal(t, u.Consume, u.Publish, c.expression)
			assert.Equal(t, c.noted, notes != "", "%s: %s", c.expression, notes)
		}
	}
}

func TestPrefixesBecomePatternsWithPartsOfRights(t *testing.T) {
	for _, c := range []struct{ expression, want, note string }{
		{"^app-.*", "app- app-**", "^$"}, {"^app-.+$", "app-**", "^$"}, {`^a\.`, "a.>", "^$"},
		{`^a_b\.`, "a_b.**", "with _"}, {"app", "app app**", "fewer"}, {"^a:.*", "", "fewer"}, {`^vhost\.s.*`, "", "fewer"},
	} {
		u, notes := imported(t, userEntry("u", ""), permissionEntry("/", "", "", c.expression), "")
		assert.Equal(t, c.want, strings.Join(u.Consume, " "), c.expression)
		assert.Regexp(t, c.note, notes, c.expression)
	}
	u, _ := imported(t, userEntry("u", ""), permissionEntry("/", "", "^w[a-p][a-p]$", "^r[a-p][a-p]$"), "")
	assert.Len(t, u.Consume, access.MaxPatterns, "only whole rights fit")
}

func TestApplyCountsTheUsersWithFewerRights(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	for expression, want := range map[string]int{"^app-.*": 0, ".*-tmp": 1} {
		result, err := s.try(definitions.Options{Users: true, DryRun: true},
			`{"users":[`+userEntry("u", "")+`],"permissions":[`+permissionEntry("/", "", expression, expression)+"]}")
		require.NoError(t, err)
		assert.Equal(t, want, result.Narrower, expression)
	}
}

func TestAPublisherGetsItsExchangesButNoQueue(t *testing.T) {
	u, notes := importedWhole(t, userEntry("u", ""), permissionEntry("/", `^a\.`, `^a\.`, ""), `,"queues":[{"name":"a.q"},{"name":"a.both"},{"name":"a.bound"}],
		"exchanges":[{"name":"a.x","type":"topic"},{"name":"a.both","type":"topic"},{"name":"a.bound","type":"topic"},{"name":"b","type":"topic"}],
		"bindings":[{"source":"a.bound","destination":"a.bound","destination_type":"queue"}]`)
	assert.Equal(t, &access.User{Name: "u", Manage: []string{"a.x"}, Publish: []string{"a.bound", "a.x"}}, u)
	assert.Regexp(t, "(?s)purging.*without amq.default", notes)
}

// The reference is a backtracking engine like RabbitMQ's, not the parser that the import uses.
func TestAnImportNeverGrantsMoreThanRabbitMQ(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	t.Parallel()
	random := rand.New(rand.NewPCG(1, 2))
	pick := func(all ...string) string { return all[random.IntN(len(all))] }
	var draw func(depth int) string
	draw = func(depth int) string {
		text := pick("^", "^", "") + pick("a", "a", "b", "a_b", "a:b", "vhost", "vhost_s", "v", "a_", "amq", "", "[ab]", "[^a]", "(?i)A", "(?!a)", `\w+`, "a{2}", "é?", `\*`, ">")
		text += pick("", "", "", `\.`, `\.`, ".", `\.a`, `\.s\.`, `\.dlq`, `\.default`, `\.gen`, `\.\.`, "$", `\b`, "-", `\.dlq-`)
		if depth > 0 && random.IntN(4) == 0 {
			text += "(" + draw(depth-1) + ")" + pick("", "?", "*")
		}
		text += pick("", "", ".*", ".+") + pick("$", "")
		if depth > 0 && random.IntN(2) == 0 {
			text += "|" + draw(depth-1)
		}
		return text
	}
	var names []string
	for _, head := range []string{"a", "b", "A", "ab", "a_b", "a:b", "a b", "vhost", "vhost.s", "vhost_s", "amq", "é", "*", ">", ".a"} {
		for _, tail := range []string{"", "-", "-a", "-:", ".", ".a", ".b", "..a", ".s.a", ".dlq", ".a.dlq", ".gen-u.a", ".topic", "." + strings.Repeat("a", 240)} {
			names = append(names, head+tail)
		}
	}
	vhosts, granted := []vhost.Name{"/", "s", "/s", "s.a"}, map[access.Verb]int{}
	natives := map[vhost.Name][]string{}
	for _, v := range vhosts {
		for _, name := range names {
			natives[v] = append(natives[v], v.Map(name))
		}
	}
	for range 1500 {
		home, first := vhosts[random.IntN(len(vhosts))], draw(2)
		expressions := []string{pick(first, draw(2), ".*", ""), pick(first, first, draw(2)), pick(first, first, draw(2), "")}
		matcher := func(expression string) func(string) bool {
			re := regexp2.MustCompile(expression, regexp2.RE2)
			return func(name string) bool {
				ok, err := re.MatchString(name)
				require.NoError(t, err)
				return ok && expression != ""
			}
		}
		configure, write, read := matcher(expressions[0]), matcher(expressions[1]), matcher(expressions[2])
		entry := permissionEntry(home, expressions[0], expressions[1], expressions[2])
		u, _ := importedWhole(t, userEntry("u", `,"tags":"administrator,monitoring"`), entry, fmt.Sprintf(`,"vhosts":[{"name":"other"}],"queues":[{"vhost":%q,"name":"a.b"}],
			"exchanges":[{"vhost":%[1]q,"name":"a.a","type":"topic"},{"vhost":%[1]q,"name":"a.b","type":"topic"}]`, home))
		require.NotNil(t, u, entry)

		// With the parts of rights, each needs exactly RabbitMQ's permission.
		exact, _ := imported(t, userEntry("u", ""), entry, "")
		require.NotNil(t, exact.RabbitMQ, entry)
		for verb, allows := range map[access.Verb]func(string) bool{
			access.Declare: configure, access.ToExchange: write, access.Bind: write, access.Consume: read, access.Purge: read,
			access.ToQueue: func(string) bool { return write("amq.default") },
		} {
			for _, v := range vhosts {
				for i, native := range natives[v] {
					if exact.May(verb, native) {
						granted[verb]++
						if v != home || !allows(names[i]) {
							t.Fatalf("%s gives %v on %q in %s: %+v", entry, verb, names[i], v, exact)
						}
					}
				}
			}
		}

		// It fills a queue through the default exchange, or binds it to one that exists or that it declares.
		candidates := slices.Clone(names)
		for _, pattern := range u.Manage {
			candidates = append(candidates, originalsOf(strings.TrimPrefix(pattern, home.Prefix()))...)
		}
		fills := write("amq.default") || slices.ContainsFunc(candidates, func(x string) bool {
			return write(x) && read(x) && (x == "a.a" || x == "a.b" || x == "amq.topic" || (configure(x) && !strings.HasPrefix(x, "amq.")))
		})
		for _, v := range vhosts {
			for _, name := range names {
				native, isQueue := v.Map(name), name != "a.a" && name != "amq.topic"
				for _, verb := range access.NameVerbs {
					if !u.May(verb, native) {
						continue
					}
					granted[verb]++
					allowed := verb == access.Look || (verb == access.Consume && read(name)) || // the tags show all queues
						(verb == access.Manage && configure(name) && (!isQueue || read(name))) ||
						(verb == access.Publish && write(name) && (!isQueue || fills))
					require.True(t, allowed && v == home, "%s gives %v on %q in %s: %+v", entry, verb, name, v, u)
				}
			}
		}
	}
	for _, verb := range []access.Verb{access.Manage, access.Publish, access.Consume, access.ToQueue, access.ToExchange, access.Declare, access.Bind, access.Purge} {
		assert.Greater(t, granted[verb], 1000, "an import that grants nothing would pass too")
	}
}

// originalsOf guesses names that a pattern of the test above stands for.
func originalsOf(pattern string) []string {
	stem, _, _ := strings.Cut(strings.ReplaceAll(pattern, ">", "a"), "--")
	all := []string{stem}
	for i := range stem {
		for _, name := range all {
			for _, c := range ":*>." {
				if stem[i] == '_' {
					all = append(all, name[:i]+string(c)+name[i+1:])
				}
			}
		}
	}
	return all
}

func TestOnlyAnAdministratorWithAllPermissionsBecomesAdmin(t *testing.T) {
	all := permissionEntry("/", ".*", ".*", ".*")
	for _, c := range []struct {
		tags, permissions, more string
		want                    bool
	}{
		{`"tags":"management, administrator"`, all, "", true},
		{`"tags":["administrator"]`, all, "", true},
		{`"tags":"","Tags":"administrator"`, all, "", false},
		{`"tags":"administrator"`, "", "", false},
		{`"tags":"administrator"`, permissionEntry("/", ".*", ".*", ""), "", false},
		{`"tags":"administrator"`, all, `,"vhosts":[{"name":"shop"}]`, false},
	} {
		for _, read := range importers {
			u, _ := read(t, userEntry("u", ","+c.tags), c.permissions, c.more)
			assert.Equal(t, c.want, u.Admin, "%+v", c)
		}
	}
}

func TestAUserThatCannotBeImportedSafelyIsLeftOut(t *testing.T) {
	plain, all := userEntry("u", ""), permissionEntry("/", ".*", ".*", ".*")
	const topic = `,"topic_permissions":[{"user":"u","vhost":"/","exchange":"x","write":%q,"read":".*"}]`
	for _, c := range []struct{ users, permissions, more, want string }{
		{plain, all, fmt.Sprintf(topic, "^a"), "topic permissions"},
		{plain, all + "," + permissionEntry("/", "", "", ""), "", "twice"},
		{plain + "," + plain, all, "", "twice"},
		{userEntry("u", `,"tags":"","tags":"administrator"`), all, "", "twice"},
		{userEntry("u", `,"hashing_algorithm":"rabbit_password_hashing_md5"`), all, "", "sha"},
		{userEntry("u", `,"password":"s3cret"`), all, "", "both"},
		{`{"name":"u","password_hash":"s3cret"}`, all, "", "hash"},
		{`{"name":"u","password_hash":""}`, all, "", "no password"},
		{"", all, "", "only its permissions"},
	} {
		for _, read := range importers {
			u, notes := read(t, c.users, c.permissions, c.more)
			assert.Nil(t, u, c.want)
			assert.Regexp(t, `(?i)left out .*`+c.want+`.*: user "u"`, notes)
			assert.NotContains(t, notes, secret)
			assert.NotContains(t, notes, secretHash)
		}
	}
	for _, read := range importers {
		u, _ := read(t, plain, all, fmt.Sprintf(topic, ".*"))
		assert.NotNil(t, u, "this topic permission forbids nothing")
	}
}

func TestAMistakeRepeatsNothingOfAPassword(t *testing.T) {
	for _, password := range []string{`ZZ`, `*ZZ`, `!ZZ x`, `"a"ZZ"`, `tZZ`, `"ZZ`, `"a","ZZ"`} {
		_, err := definitions.Read("r.json", []byte(`{"users":[{"name":"u","password":`+password+`}]}`))
		require.ErrorContains(t, err, "r.json:1: invalid JSON", password)
		assert.NotContains(t, err.Error(), "Z")
	}
}

func TestApplyAddsUsersAndChangesNone(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	file := `{"users":[{"name":"admin","password":"s3cret"},` + userEntry("anonymous", "") + "," + userEntry("guest", "") + "," +
		userEntry("u", `,"limits":{"max-connections":5}`) + `],"permissions":[` + permissionEntry("/", "", "", "^a$") + "]}"
	assert.Empty(t, s.apply(plainly, file))
	assert.Len(t, s.apply(definitions.Options{Users: true, DryRun: true}, file), 3)

	withUsers := definitions.Options{Users: true}
	result, err := s.try(withUsers, file)
	require.NoError(t, err)
	assert.Len(t, result.Changes, 3)
	shown := fmt.Sprintf("%+v %+v", result, readExport(t, file)) + s.export()
	assert.Regexp(t, `left out .*user "guest".*ferry user remove anonymous`, shown)
	assert.NotContains(t, shown, secret)
	assert.NotContains(t, shown, secretHash)

	before, err := s.conn.Access(t.Context())
	require.NoError(t, err)
	assert.Equal(t, &access.User{Name: "u", Consume: []string{"a"}, Manage: []string{"purge:a"}, Connections: 5,
		RabbitMQ: &access.Account{Permissions: []access.Permission{{Vhost: "/", Read: "^a$"}}}}, before.User("u"))
	for _, login := range []string{"admin", "anonymous", "u"} {
		p := before.Extras.Password(login)
		assert.True(t, p.Matches(access.NewSecret(secret)), login)
		assert.False(t, before.User(p.User).Admin, login)
	}
	assert.Empty(t, s.apply(withUsers, strings.NewReplacer(secret, "other", "^a$", ".*").Replace(file)))
	after, err := s.conn.Access(t.Context())
	require.NoError(t, err)
	assert.Equal(t, before, after)
}

func TestGuestCountsAsAUserOnlyWithItsOwnPassword(t *testing.T) {
	sum := sha256.Sum256([]byte("saltguest"))
	hash := base64.StdEncoding.EncodeToString(append([]byte("salt"), sum[:]...))
	for entry, want := range map[string]bool{
		`"password":"guest"`: false, `"password_hash":"` + hash + `"`: false, `"password":"own"`: true, `"password_hash":"` + secretHash + `"`: true,
	} {
		assert.Equal(t, want, readExport(t, `{"users":[{"name":"guest",`+entry+`}]}`).HasUsers(), entry)
	}
}

func TestAUserWithoutConnectionsGetsNoRights(t *testing.T) {
	for _, read := range importers {
		u, notes := read(t, userEntry("u", `,"tags":"administrator","limits":{"max-connections":0}`), permissionEntry("/", ".*", ".*", ".*"), "")
		require.NotNil(t, u)
		assert.False(t, u.Admin || len(u.Publish)+len(u.Consume)+len(u.Manage)+len(u.Look) > 0 || u.HasPermissionFor("orders"), "%+v", u)
		assert.Contains(t, notes, "no rights, because max-connections is 0")
	}
}
