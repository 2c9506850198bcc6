package config

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"

	"github.com/spf13/pflag"
	"go.yaml.in/yaml/v3"

	"github.com/ferrymq/ferrymq/internal/text/textfile"
)

// fileValue is a value of the file before it is parsed.
type fileValue struct {
	text  string
	where string
}

// readFile reads the YAML file at path ("": none). Unknown and repeated keys are
// mistakes.
func readFile(path string, table []*option) (map[string]fileValue, []error) {
	if path == "" {
		return nil, nil
	}
	data, err := readBounded(path)
	if err != nil {
		return nil, []error{fmt.Errorf("--config: %w", err)}
	}
	text := textfile.Decode(data)
	if line := textfile.InvalidLine(text); line > 0 {
		return nil, []error{fmt.Errorf("%s:%d: the line is not UTF-8: save the file as UTF-8", path, line)}
	}
	root, err := onlyDocument(path, text)
	if err != nil {
		return nil, []error{err}
	}
	if root == nil {
		return nil, nil
	}
	return readMapping(path, root, table)
}

func readMapping(path string, root *yaml.Node, table []*option) (map[string]fileValue, []error) {
	if root.Kind != yaml.MappingNode {
		return nil, []error{fmt.Errorf("%s:%d: want `name: value` lines", path, root.Line)}
	}
	known := map[string]*option{}
	for _, o := range table {
		known[o.name] = o
	}
	values := map[string]fileValue{}
	var mistakes []error
	for i := 0; i+1 < len(root.Content); i += 2 {
		key, value := root.Content[i], root.Content[i+1]
		where := fmt.Sprintf("%s:%d: %s", path, key.Line, key.Value)
		var text string
		var err error
		if o := known[key.Value]; o != nil && o.storeNode != nil {
			mistakes = append(mistakes, o.storeNode(path, value)...)
		} else {
			text, err = scalar(o, value)
		}
		if _, twice := values[key.Value]; twice {
			err = errors.New("given twice")
		}
		if err != nil {
			mistakes = append(mistakes, fmt.Errorf("%s: %w", where, err))
			continue
		}
		values[key.Value] = fileValue{text: text, where: where}
	}
	return values, mistakes
}

// onlyDocument returns the content of a YAML file, or nil if it has only comments. A second document
// is a mistake: it may be meant for this node or for another one. Empty documents do not count.
func onlyDocument(path string, data []byte) (root *yaml.Node, err error) {
	for in := yaml.NewDecoder(bytes.NewReader(data)); ; {
		var doc yaml.Node
		switch err := in.Decode(&doc); {
		case err == io.EOF:
			return root, nil
		case err != nil:
			return nil, fmt.Errorf("%s: %w", path, err)
		case len(doc.Content) == 0 || doc.Content[0].Tag == "!!null":
		case root != nil:
			return nil, fmt.Errorf("%s:%d: `---` begins a second YAML document, but all settings must be in one: remove this line", path, doc.Line)
		default:
			root = doc.Content[0]
		}
	}
}

// scalar returns the text of a value. A sequence becomes a list.
func scalar(o *option, value *yaml.Node) (string, error) {
	switch {
	case o == nil:
		return "", errors.New("no such setting")
	case value.Kind == yaml.ScalarNode && value.Tag == "!!null":
		return "", errors.New("has no value")
	case value.Kind == yaml.ScalarNode:
		return value.Value, nil
	case value.Kind == yaml.SequenceNode && o.kind == "list":
		var items []string
		for _, item := range value.Content {
			if item.Kind != yaml.ScalarNode {
				return "", errors.New("want a list of texts")
			}
			items = append(items, item.Value)
		}
		return strings.Join(items, o.separator), nil
	default:
		return "", fmt.Errorf("want one value of type %s", o.kind)
	}
}

func readBounded(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }() // only read
	data, err := io.ReadAll(io.LimitReader(f, fileBytesMax+1))
	if err == nil && len(data) > fileBytesMax {
		err = fmt.Errorf("%s is larger than %d bytes", path, fileBytesMax)
	}
	return data, err
}

func printYAML(table []*option) string {
	var b strings.Builder
	for _, o := range table {
		value := o.show()
		switch o.kind {
		case "list":
			if value == "" {
				value = "[]"
				break
			}
			var items []string
			for item := range strings.SplitSeq(value, o.separator) {
				items = append(items, strconv.Quote(item))
			}
			value = "[" + strings.Join(items, ", ") + "]"
		case "string":
			value = strconv.Quote(value)
		}
		fmt.Fprintf(&b, "%s: %s\n", o.name, value)
	}
	return b.String()
}

// Flags are the settings as flags of a command. They store the text only. Load parses
// it together with the other sources, so that all mistakes are reported at once.
type Flags struct {
	given map[string]*given
	file  string
}

// Register adds a flag for each setting, and --config.
func Register(set *pflag.FlagSet) *Flags {
	f := &Flags{given: map[string]*given{}}
	set.StringVar(&f.file, "config", "", "YAML file whose keys are the names of these flags (FERRY_CONFIG)")
	set.Lookup("config").Annotations = map[string][]string{groupAnnotation: {commonGroup}}
	for _, o := range options(Default()) {
		g := &given{kind: o.kind, separator: o.separator, text: o.show()}
		f.given[o.name] = g
		flag := set.VarPF(g, o.name, "", o.usage+" ("+o.env()+")")
		flag.Annotations = map[string][]string{groupAnnotation: {o.group}}
		if o.kind == "bool" {
			flag.NoOptDefVal = "true"
		}
	}
	return f
}

const groupAnnotation = "group"

// GroupOf returns the heading under which the help lists a flag, or "" if Register has not made the flag.
func GroupOf(flag *pflag.Flag) string { return strings.Join(flag.Annotations[groupAnnotation], "") }

// given is the text of a flag.
type given struct {
	kind      string
	separator string
	text      string
	set       bool
	replaced  bool // by a second flag with another text
}

func (g *given) String() string {
	if (g.kind == "duration" && g.text == "0s") || g.text == "0" || g.text == "false" {
		return "" // no default in the help text
	}
	return g.text
}

func (g *given) Type() string { return g.kind }

// Set stores the text. A list may be given several times.
func (g *given) Set(text string) error {
	if g.kind == "list" && g.set {
		text = strings.Join([]string{g.text, text}, g.separator)
	}
	g.replaced = g.replaced || (g.set && g.kind != "list" && g.text != text)
	g.text, g.set = text, true
	return nil
}

// Load returns the settings from the flags, the environment and the file that
// --config or FERRY_CONFIG names. Its error joins all mistakes.
func Load(flags *Flags, lookupEnv func(string) (string, bool)) (*Config, error) {
	return LoadOver(Default(), flags, lookupEnv)
}

// LoadOver is like Load with the defaults in c, which it changes.
func LoadOver(c *Config, flags *Flags, lookupEnv func(string) (string, bool)) (*Config, error) {
	var mistakes []error
	c.File = flags.file
	if c.File == "" {
		c.File, _ = lookupEnv("FERRY_CONFIG")
	}
	table := options(c)
	fromFile, wrong := readFile(c.File, append(options(c), issuersOption(c)))
	mistakes = append(mistakes, wrong...)
	for _, o := range table {
		source, value := "", ""
		if g := flags.given[o.name]; g.set {
			source, value = "--"+o.name, g.text
			if g.replaced && strings.HasPrefix(o.name, "oidc-") { // the rules of one issuer must not go to another
				mistakes = append(mistakes, fmt.Errorf("%s: given twice; several issuers go under %s in the file of --config", source, issuersKey))
			}
		} else if v, ok := lookupEnv(o.env()); ok && v != "" {
			source, value = o.env(), v
		} else if v, ok := fromFile[o.name]; ok {
			source, value = v.where, v.text
		} else {
			continue
		}
		if err := o.store(value); err != nil {
			mistakes = append(mistakes, fmt.Errorf("%s: %w", source, err))
		}
	}
	mistakes = append(mistakes, c.useSecureDir())
	if c.Node == "" {
		name, err := os.Hostname()
		if err != nil {
			mistakes = append(mistakes, fmt.Errorf("--node: not given, and the host has no name: %w", err))
		}
		c.Node = name
	}
	mistakes = append(mistakes, c.Validate())
	c.derive()
	if err := errors.Join(mistakes...); err != nil {
		return nil, err
	}
	return c, nil
}

// Print returns the settings as a file for --config.
func (c *Config) Print() string {
	return printYAML(options(c)) + c.printIssuers()
}
