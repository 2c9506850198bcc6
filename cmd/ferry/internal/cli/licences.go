package cli

import (
	"fmt"
	"io"
	"runtime/debug"
	"strings"
	"unicode"
)

// licences has the licence of each module in the binary, as SPDX expressions. A test compares
// them with the files of the modules.
var licences = map[string]string{
	"github.com/Azure/go-amqp":                "MIT",
	"github.com/HdrHistogram/hdrhistogram-go": "MIT",
	"github.com/anishathalye/porcupine":       "MIT",
	"github.com/armon/go-metrics":             "MIT",
	"github.com/benbjohnson/immutable":        "MIT",
	"github.com/beorn7/perks":                 "MIT",
	"github.com/boltdb/bolt":                  "MIT",
	"github.com/cenkalti/backoff/v7":          "MIT",
	"github.com/cespare/xxhash/v2":            "MIT",
	"github.com/coreos/etcd":                  "Apache-2.0",
	"github.com/coreos/go-systemd":            "Apache-2.0",
	"github.com/coreos/pkg":                   "Apache-2.0",
	"github.com/dlclark/regexp2/v2":           "MIT",
	"github.com/fatih/color":                  "MIT",
	"github.com/go-jose/go-jose/v4":           "Apache-2.0",
	"github.com/gofrs/flock":                  "BSD-3-Clause",
	"github.com/google/btree":                 "Apache-2.0",
	"github.com/hanwen/go-fuse/v2":            "BSD-3-Clause",
	"github.com/hashicorp/errwrap":            "MPL-2.0",
	"github.com/hashicorp/go-hclog":           "MIT",
	"github.com/hashicorp/go-immutable-radix": "MPL-2.0",
	"github.com/hashicorp/go-metrics":         "MIT",
	"github.com/hashicorp/go-msgpack/v2":      "MIT",
	"github.com/hashicorp/go-multierror":      "MPL-2.0",
	"github.com/hashicorp/go-sockaddr":        "MPL-2.0",
	"github.com/hashicorp/golang-lru":         "MPL-2.0",
	"github.com/hashicorp/memberlist":         "MPL-2.0",
	"github.com/hashicorp/raft":               "MPL-2.0",
	"github.com/hashicorp/raft-autopilot":     "MPL-2.0",
	"github.com/hashicorp/raft-boltdb/v2":     "MPL-2.0",
	"github.com/hashicorp/raft-wal":           "MPL-2.0",
	"github.com/klauspost/compress":           "MIT AND Apache-2.0 AND BSD-3-Clause",
	"github.com/mattn/go-colorable":           "MIT",
	"github.com/mattn/go-isatty":              "MIT",
	"github.com/miekg/dns":                    "BSD-3-Clause",
	"github.com/mitchellh/colorstring":        "MIT",
	"github.com/munnerz/goautoneg":            "BSD-3-Clause",
	"github.com/netresearch/go-cron":          "MIT",
	"github.com/pandatix/go-abnf":             "MIT",
	"github.com/prometheus/client_golang":     "Apache-2.0",
	"github.com/prometheus/client_model":      "Apache-2.0",
	"github.com/prometheus/common":            "Apache-2.0",
	"github.com/prometheus/procfs":            "Apache-2.0",
	"github.com/rabbitmq/amqp091-go":          "BSD-2-Clause",
	"github.com/rivo/uniseg":                  "MIT",
	"github.com/schollz/progressbar/v3":       "MIT",
	"github.com/sean-/seed":                   "MIT AND BSD-3-Clause",
	"github.com/spf13/cobra":                  "Apache-2.0",
	"github.com/spf13/pflag":                  "BSD-3-Clause",
	"github.com/stretchr/objx":                "MIT",
	"github.com/stretchr/testify":             "MIT",
	"github.com/tidwall/btree":                "MIT",
	"github.com/vishvananda/netlink":          "Apache-2.0",
	"github.com/vishvananda/netns":            "Apache-2.0",
	"github.com/vmihailenco/msgpack/v5":       "BSD-2-Clause",
	"github.com/vmihailenco/tagparser/v2":     "BSD-2-Clause",
	"go.etcd.io/bbolt":                        "MIT",
	"go.yaml.in/yaml/v3":                      "MIT AND Apache-2.0",
	"golang.org/x/exp":                        "BSD-3-Clause",
	"golang.org/x/net":                        "BSD-3-Clause",
	"golang.org/x/oauth2":                     "BSD-3-Clause",
	"golang.org/x/sync":                       "BSD-3-Clause",
	"golang.org/x/sys":                        "BSD-3-Clause",
	"golang.org/x/term":                       "BSD-3-Clause",
	"golang.org/x/text":                       "BSD-3-Clause",
	"golang.org/x/time":                       "BSD-3-Clause",
	"google.golang.org/protobuf":              "BSD-3-Clause",
}

// printModules prints the modules in the binary, with their licences and source code.
func printModules(w io.Writer, modules []*debug.Module) error {
	rows := make([][]string, 0, len(modules))
	for _, m := range modules {
		if m.Replace != nil {
			m = m.Replace
		}
		licence := licences[m.Path]
		if licence == "" {
			licence = "unknown"
		}
		rows = append(rows, []string{m.Path, m.Version, licence, sourceOf(m)})
	}
	return table(w, []string{"MODULE", "VERSION", "LICENCE", "SOURCE"}, rows)
}

// sourceOf returns the address of a module's source code. In the paths of the module proxy, an
// exclamation mark and a small letter stand for a capital one.
func sourceOf(m *debug.Module) string {
	var path strings.Builder
	for _, r := range m.Path {
		if unicode.IsUpper(r) {
			path.WriteByte('!')
		}
		path.WriteRune(unicode.ToLower(r))
	}
	return fmt.Sprintf("https://proxy.golang.org/%s/@v/%s.zip", path.String(), m.Version)
}
