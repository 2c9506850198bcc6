package image

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"unicode/utf8"

	"github.com/ferrymq/ferrymq/internal/rabbit/permission"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/internal/text/textfile"
	"github.com/ferrymq/ferrymq/server/config"
	"github.com/ferrymq/ferrymq/transport/access"
)

// This file finds the default user, the default vhost and the definitions of `ferry dev` and `ferry server`.
// In a container it also reads the variables and files of RabbitMQ's and Bitnami's images. No error repeats
// any part of a password.

const (
	rabbitConf        = "/etc/rabbitmq/rabbitmq.conf"
	rabbitEnv         = "/etc/rabbitmq/rabbitmq-env.conf"
	rabbitConfDir     = "/etc/rabbitmq/conf.d"
	rabbitDefinitions = "/etc/rabbitmq/definitions.json"

	settingsBytesMax = 1 << 20 // of one file
	confFilesMax     = 256     // files can include each other
	referencesMax    = 32      // in one value; keys can refer to each other
)

var (
	confLine      = regexp.MustCompile(`^([\w.-]+)[ \t]*=[ \t]*(?:'([^']*)'|([^#]*))`)
	confInclude   = regexp.MustCompile(`^include[ \t]+([^#\s]+)`)
	envLine       = regexp.MustCompile(`(?m)^[ \t]*(?:export[ \t]+)?(?:RABBITMQ_)?(\w+)=["']?([^"'#\s]*)(.*)`)
	erlConfig     = regexp.MustCompile(`(?:^|\s)-config\s+["']?([^"'\s]+)`)
	confReference = regexp.MustCompile(`\$\([^)]+\)`)

	elasticConfs    = []string{"/opt/elasticmq.conf", "/etc/elasticmq/elasticmq.conf"} // the second is of s12v/elasticmq
	definitionsKeys = []string{"load_definitions", "management.load_definitions", "definitions.local.path"}

	// usedKey matches the beginning of a line with a key that is read, or that is a guard.
	usedKey = regexp.MustCompile(`^(default_(user|vhost|queue_type)|auth_(backends|mechanisms|cache)|anonymous_login_(user|pass)|loopback_users|listeners\.tcp)\b`)

	// These match settings in forms that are not read, such as Erlang's terms, outside of comments.
	otherPassword    = regexp.MustCompile(`(?i)^([^#%]*[^#%.\w])?default_(pass|users)`)
	otherDefinitions = regexp.MustCompile(`(?i)^[^#%]*(load_definitions|definitions\.https\.url)`)
	otherAccount     = regexp.MustCompile(`^([^#%]*[^#%.\w])?default_(user_tags|permissions)($|[^.]|\.[\w.-]*[^\w.-])`)

	// usualAccount matches the Erlang terms of an administrator, which the default user is without them too.
	usualAccount = regexp.MustCompile(`default_user_tags\W*\[\s*administrator\b|default_permissions(\W*"\.\*"){3}`)
)

// foundValue is the value of a variable or of a key of rabbitmq.conf. It is zero if that is not set.
type foundValue struct {
	text, source string
	err          error // why there is no text
	// anyStart is set for the sources that the one node of `ferry dev` also applies to an existing volume.
	// A release has ignored all others, so they must not change a cluster at its upgrade.
	anyStart bool
}

// foundingReader reads the sources of a config.Founding.
type foundingReader struct {
	env  func(name string) string
	root string // of the container's files; "" outside of a container

	conf  map[string]foundValue // by key; the last file wins
	terms map[string]foundValue // the few settings that are read in Erlang's format
	files int

	skipped []string // directories in place of files

	unreadable        error // a file exists, and cannot be read
	unreadPassword    error
	unreadDefinitions error
	unreadAccount     error // tags or permissions of the default user
}

// Founding returns what the environment gives a new cluster. definitions is the value of --definitions, and
// oneOfDev is set for the one node of `ferry dev` in a container.
func (p Process) Founding(definitions string, oneOfDev bool) config.Founding {
	r := foundingReader{env: func(name string) string { return p.env(name, "") }}
	if p.InContainer() {
		r.root = "/"
	}
	f := r.read(definitions, oneOfDev)
	if source := r.clusterSource(); oneOfDev && source != "" {
		p.say("Warning: %s forms no cluster here, so this node shares no queues or messages with others: keep one service, or see docs/operations/compose.md.", source)
	}
	for _, source := range r.warnedKeys() {
		p.say("Warning: %s has no effect: see docs/reference/image.md.", source)
	}
	if source := r.otherAnonymous(); source != "" {
		p.say("Warning: %s names an anonymous login that is not served, so the mechanism ANONYMOUS is off: give AMQP 1.0 clients a user and a password.", source)
	}
	for _, dir := range r.skipped {
		p.say("Warning: %s is a directory, and is not read. Docker mounts a new directory if the file is missing on the host.", dir)
	}
	for _, file := range elasticConfs {
		if p.InContainer() && pathExists(file) && cmp.Or(definitions, f.Definitions) != file {
			p.say("Warning: %s is not read: for its queues, mount a file there, and name it in %s.", file, definitionsVariable)
		}
	}
	return f
}

// read reads all sources. See Process.Founding for the arguments.
func (r *foundingReader) read(definitions string, oneOfDev bool) config.Founding {
	login, password := r.variable("FERRY_USER"), r.variable("FERRY_PASSWORD")
	f := config.Founding{Named: login.source != ""}
	own, defaultLogin := f.Named || password.source != "", "guest"
	var host, file foundValue
	var wrongType error
	if r.root != "" {
		r.readConfs()
		login = cmp.Or(login, r.variable("RABBITMQ_DEFAULT_USER"), r.key("default_user"))
		password = cmp.Or(password, r.variable("RABBITMQ_DEFAULT_PASS"), r.key("default_pass"))
		isGuest := oneOfDev && !own && login.text == "guest"
		if password.source == "" { // Bitnami's
			login = cmp.Or(login, r.variable("RABBITMQ_USERNAME"))
			password, defaultLogin = r.variable("RABBITMQ_PASSWORD"), cmp.Or(r.env("RABBITMQ_USER"), "user")
			password.anyStart = false
		}
		if isGuest && cmp.Or(r.unreadPassword, r.unreadDefinitions) == nil { // RabbitMQ's default password
			password = cmp.Or(password, foundValue{text: "guest", source: login.source})
		}
		host = cmp.Or(r.variable("RABBITMQ_DEFAULT_VHOST"), r.key("default_vhost"), r.variable("RABBITMQ_VHOST"))
		if definitions == "" {
			file = r.definitions()
		}
		f.Guard = cmp.Or(r.guard(), r.skippedUsers(cmp.Or(definitions, file.text)))
		f.QuorumByDefault, wrongType = r.quorumByDefault()
		f.NoAnonymous = !r.anonymousIsGuest()
		// RabbitMQ loads no file that its settings do not name. Without any settings, the file was meant for us.
		if file.text == rabbitDefinitions && isEmptyDir(r.root, file.text) && r.key(definitionsKeys[0]).source == "" && (r.files > 0 || password.text != "") {
			r.skipped, file = append(r.skipped, file.text), foundValue{}
		}
	}
	f.Definitions, f.DefinitionsAtAnyStart = file.text, oneOfDev && file.anyStart
	if _, err := vhost.Parse(cmp.Or(host.text, "/")); err != nil {
		host.err = fmt.Errorf("%s: %w", host.source, err)
	} else {
		f.Vhost = host.text
	}
	wrongUser := cmp.Or(login.err, password.err)
	switch {
	case wrongUser != nil:
	case password.text != "":
		f.Login, f.Password = cmp.Or(login.text, defaultLogin), access.NewSecret(password.text)
		f.Source, f.UserAtAnyStart = password.source, oneOfDev && password.anyStart
	case password.source != "":
		wrongUser = fmt.Errorf("%s: the password is empty", password.source)
	case login.text != "":
		wrongUser = cmp.Or(r.unreadPassword, fmt.Errorf("%s: the user %q has no password: set FERRY_PASSWORD or RABBITMQ_DEFAULT_PASS", login.source, login.text))
	}
	f.Mistake = cmp.Or(r.unreadable, host.err, file.err, wrongType)
	if own {
		f.Mistake = cmp.Or(f.Mistake, wrongUser)
	}
	f.Unused = cmp.Or(wrongUser, r.unreadPassword)
	f.Account = r.account(cmp.Or(f.Vhost, "/"))
	switch {
	case f.Login != "":
		f.Mistake = cmp.Or(f.Mistake, r.unreadAccount)
	case f.Account != nil:
		f.Unused = cmp.Or(f.Unused, r.unreadAccount, errors.New("default_user_tags and default_permissions need a default user: set default_pass, or remove them from rabbitmq.conf"))
	default:
		f.Unused = cmp.Or(f.Unused, r.unreadAccount)
	}
	if definitions == "" && file.text == "" {
		f.Unused = cmp.Or(f.Unused, r.unreadDefinitions)
		for _, conf := range elasticConfs {
			if info, err := os.Stat(path.Join(r.root, conf)); oneOfDev && err == nil && !info.IsDir() {
				f.Definitions = cmp.Or(f.Definitions, conf)
				f.QueuesAtAnyStart = true
				if guard := r.elasticGuard(conf); guard != nil && f.Guard == nil {
					f.Guard, f.GuardRemedy = guard, elasticRemedy
				}
			}
		}
	}
	return f
}

// quorumByDefault reads default_queue_type.
func (r *foundingReader) quorumByDefault() (bool, error) {
	switch v := r.termOrKey("default_queue_type"); v.text {
	case "quorum", "rabbit_quorum_queue":
		return true, nil
	case "", "undefined", "classic", "rabbit_classic_queue":
		return false, v.err
	default: // an ack would delete what a stream keeps
		return false, fmt.Errorf("%s: this queue type is not supported: use classic or quorum", v.source)
	}
}

// account returns the tags of the default user and its permission in a vhost, or nil if they make it an
// administrator. As in RabbitMQ, any key of a tag replaces the usual tag administrator.
func (r *foundingReader) account(host string) *access.Account {
	p := access.Permission{Vhost: host, Configure: ".*", Write: ".*", Read: ".*"}
	expressions := map[string]*string{"configure": &p.Configure, "write": &p.Write, "read": &p.Read}
	var tags []string
	var hasTags bool
	for _, key := range slices.Sorted(maps.Keys(r.conf)) {
		v := r.key(key)
		switch group, name, _ := strings.Cut(key, "."); {
		case group == "default_user_tags":
			hasTags = true
			if v.text == "true" {
				tags = append(tags, name)
			} else if v.text != "false" {
				v.err = fmt.Errorf("%s: want true or false", v.source)
			}
		case group != "default_permissions":
			continue
		case expressions[name] == nil:
			v.err = fmt.Errorf("%s: want the key configure, write or read", v.source)
		default:
			*expressions[name] = v.text
		}
		r.unreadAccount = cmp.Or(r.unreadAccount, v.err)
	}
	if !hasTags {
		tags = []string{permission.Administrator}
	}
	a := access.Account{Tags: tags, Permissions: []access.Permission{p}}
	if u, _, _ := permission.NewUser("guest", a); u.Admin {
		return nil
	}
	return &a
}

// clusterSource names a setting with which RabbitMQ would join other nodes, or returns "".
func (r *foundingReader) clusterSource() string {
	return cmp.Or(r.conf["cluster_formation.peer_discovery_backend"].source, r.conf["cluster_formation.classic_config.nodes.2"].source)
}

// variable returns the value of a variable, or else the only line of the file that NAME_FILE names.
func (r *foundingReader) variable(name string) foundValue {
	if text := r.env(name); text != "" {
		return foundValue{text: text, source: name, anyStart: true}
	}
	if name += "_FILE"; r.env(name) == "" {
		return foundValue{}
	}
	text, _, err := r.readText(r.env(name))
	if text = strings.TrimRight(text, "\r\n"); err == nil && (text == "" || strings.ContainsAny(text, "\n\x00") || !utf8.ValidString(text)) {
		err = errors.New("the file must have one line of text in UTF-8")
	}
	if err != nil {
		return foundValue{source: name, err: fmt.Errorf("%s: %w", name, err)}
	}
	return foundValue{text: text, source: name}
}

// readText returns the text of a file, and whether it needed no conversion. Its error does not have the
// name, which may be a misplaced password.
func (r *foundingReader) readText(name string) (_ string, plain bool, _ error) {
	f, err := os.Open(path.Join(r.root, name))
	if err != nil {
		return "", false, errors.Unwrap(err)
	}
	defer func() { _ = f.Close() }() // only read
	data, err := io.ReadAll(io.LimitReader(f, settingsBytesMax+1))
	if err != nil {
		return "", false, errors.Unwrap(err)
	} else if len(data) > settingsBytesMax {
		return "", false, fmt.Errorf("the file is larger than %d bytes", settingsBytesMax)
	}
	text := textfile.Decode(data)
	return string(text), bytes.HasSuffix(data, text), nil
}

// definitions returns the path of the file that RabbitMQ would load.
func (r *foundingReader) definitions() foundValue {
	file := r.key(definitionsKeys[0])
	if (file.source == "" || file.text == rabbitDefinitions) && pathExists(r.root, rabbitDefinitions) {
		return foundValue{text: rabbitDefinitions, anyStart: true}
	}
	if isYes(r.env("RABBITMQ_LOAD_DEFINITIONS")) {
		return cmp.Or(file, foundValue{text: cmp.Or(r.env("RABBITMQ_DEFINITIONS_FILE"), "/app/load_definition.json")})
	}
	return file
}

// readConfs reads all files of settings.
func (r *foundingReader) readConfs() {
	r.conf, r.terms = map[string]foundValue{}, map[string]foundValue{}
	for _, directory := range []string{"/opt/bitnami/rabbitmq/etc/rabbitmq", "/bitnami/rabbitmq/conf"} {
		r.readMatches(directory+"/rabbitmq.conf", directory+"/custom.conf", directory+"/conf.d/*.conf", directory+"/*.config")
	}
	r.readMatches(rabbitConf, "/etc/rabbitmq/rabbitmq.config", "/etc/rabbitmq/advanced.config")
	for _, name := range []string{"RABBITMQ_CONFIG_FILE", "RABBITMQ_CONF_FILE", "RABBITMQ_ADVANCED_CONFIG_FILE"} {
		if file := r.setting(name); file != "" && !r.readMatches(file+".conf", file+".config") && !r.readMatches(file) {
			r.noteUnread(name, file+" is missing")
		}
	}
	r.readMatches(rabbitConfDir + "/*.conf")
	if files := r.setting("RABBITMQ_CONFIG_FILES"); files != "" {
		if info, err := os.Stat(path.Join(r.root, files)); err == nil && info.IsDir() {
			r.readMatches(files + "/*.conf")
		} else if !r.readMatches(files) {
			r.noteUnread("RABBITMQ_CONFIG_FILES", files+" is missing")
		}
	}
	for _, name := range []string{"RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS", "RABBITMQ_SERVER_START_ARGS", "RABBITMQ_SERVER_ERL_ARGS"} {
		word, rest := r.inEnvFile(name)
		arguments := cmp.Or(r.env(name), word+rest)
		for _, m := range erlConfig.FindAllStringSubmatch(arguments, -1) {
			r.readMatches(strings.TrimSuffix(m[1], ".config") + ".config")
		}
		r.noteOtherForms(name, arguments)
		r.readTerms(name, arguments)
	}
	for _, name := range []string{"RABBITMQ_DEFAULT_PASS", "RABBITMQ_DEFAULT_USER"} {
		if word, _ := r.inEnvFile(name); word != "" && word != "guest" && r.env(name) == "" {
			r.noteUnread(name+" in rabbitmq-env.conf", "it is not read there")
		}
	}
	if name := "RABBITMQ_HASHED_PASSWORD"; r.env(name) != "" {
		r.noteUnread(name, "a hash is not read")
	}
}

// setting returns the value of a variable, or else its first word in rabbitmq-env.conf.
func (r *foundingReader) setting(variable string) string {
	word, _ := r.inEnvFile(variable)
	return cmp.Or(r.env(variable), word)
}

// inEnvFile returns the first word of a variable in rabbitmq-env.conf, and the rest of its line. The last line counts.
func (r *foundingReader) inEnvFile(variable string) (word, rest string) {
	text, _, _ := r.readText(cmp.Or(r.env("RABBITMQ_CONF_ENV_FILE"), rabbitEnv)) // few services have it
	for _, m := range envLine.FindAllStringSubmatch(text, -1) {
		if "RABBITMQ_"+m[1] == variable {
			word, rest = m[2], m[3]
		}
	}
	return word, rest
}

// readMatches reads the files that match the patterns, and reports whether there are any.
func (r *foundingReader) readMatches(patterns ...string) (found bool) {
	for _, pattern := range patterns {
		files, _ := fs.Glob(os.DirFS(r.root), path.Join("/", pattern)[1:]) // a malformed pattern matches nothing
		for _, file := range files {
			found = true
			r.readConf("/" + file)
		}
	}
	return found
}

func (r *foundingReader) readConf(file string) {
	if r.files++; r.files > confFilesMax {
		r.noteUnread(file, "too many files are included")
		return
	}
	usual := file == rabbitConf || (path.Dir(file) == rabbitConfDir && path.Ext(file) == ".conf")
	text, plain, err := r.readText(file)
	switch {
	case errors.Is(err, syscall.EISDIR): // RabbitMQ starts without it
		r.skipped = append(r.skipped, file)
	case err != nil && usual:
		r.unreadable = fmt.Errorf("%s: %w: make the file readable, or do not mount it", file, err)
	case err != nil:
		r.noteUnread(file, err.Error())
	case strings.Contains(text, "\x00"):
		r.noteUnread(file, "it is neither UTF-8, nor UTF-16 with a byte-order mark")
	}
	r.readTerms(file, text)
	for i, line := range strings.Split(text, "\n") {
		line, source := strings.Trim(line, " \t\r\ufeff"), fmt.Sprintf("%s:%d", file, i+1)
		if m := confInclude.FindStringSubmatch(line); m != nil {
			if !path.IsAbs(m[1]) {
				m[1] = path.Join(path.Dir(file), m[1])
			}
			if !r.readMatches(m[1]) && !strings.Contains(m[1], "*") {
				r.noteUnread(source, m[1]+" is missing")
			}
			continue
		}
		var key string
		if m := confLine.FindStringSubmatch(line); m != nil {
			if key = m[1]; slices.Contains(definitionsKeys, key) {
				key = definitionsKeys[0]
			}
			r.conf[key] = foundValue{text: m[2] + strings.TrimSpace(m[3]), source: m[1] + " in " + source, anyStart: usual && plain}
			line = key
		}
		if key != "default_pass" && key != definitionsKeys[0] {
			r.noteOtherForms(source, line)
		}
		if key == "" && path.Ext(file) != ".config" && usedKey.MatchString(line) {
			r.noteUnread(source, "want `key = value`, with plain spaces")
		}
	}
}

func (r *foundingReader) noteOtherForms(source, text string) {
	if otherPassword.MatchString(text) {
		r.noteUnread(source, "a password in this form is not read")
	}
	if otherAccount.MatchString(usualAccount.ReplaceAllString(text, "")) {
		r.unreadAccount = fmt.Errorf("%s: tags and permissions in this form are not read: remove them, or use lines such as `default_user_tags.management = true` in rabbitmq.conf", source)
	}
	if otherDefinitions.MatchString(text) {
		r.unreadDefinitions = fmt.Errorf("%s: definitions in this form are not read, and they may have users: set %s", source, definitionsVariable)
	}
}

// noteUnread keeps the first source that may have a password, and is not read.
func (r *foundingReader) noteUnread(source, why string) {
	r.unreadPassword = cmp.Or(r.unreadPassword, fmt.Errorf("%s: %s: correct or remove it, or set FERRY_USER and FERRY_PASSWORD", source, why))
}

// termOrKey returns a setting that has one name in both formats. As in RabbitMQ, Erlang's format wins.
func (r *foundingReader) termOrKey(name string) foundValue { return cmp.Or(r.terms[name], r.key(name)) }

// key returns the value of a key. As in RabbitMQ, $(NAME) stands for another key, or else for a variable.
func (r *foundingReader) key(name string) foundValue {
	v := r.conf[name]
	for count := 0; confReference.MatchString(v.text); count++ {
		reference := confReference.FindString(v.text)
		other := strings.TrimSpace(reference[2 : len(reference)-1])
		text := cmp.Or(r.conf[other].text, r.env(other))
		if text == "" || count == referencesMax {
			return foundValue{source: v.source, err: fmt.Errorf("%s: the name in $(...) has no value: set that variable", v.source)}
		}
		v.text = strings.Replace(v.text, reference, text, 1)
	}
	if !utf8.ValidString(v.text) {
		return foundValue{source: v.source, err: fmt.Errorf("%s: the value is not UTF-8: save the file as UTF-8", v.source)}
	}
	if strings.HasPrefix(v.text, "encrypted:") {
		return foundValue{source: v.source, err: fmt.Errorf("%s: an encrypted value is not read: set FERRY_USER and FERRY_PASSWORD", v.source)}
	}
	return v
}
