// Package config defines the settings of `ferry server`. It reads them from flags,
// environment variables and a YAML file, and validates them.
//
// A setting has one name: the flag --name, the variable FERRY_NAME (with _ for -)
// and the key `name` of the file. The same code parses all three. A flag overrides
// the environment, the environment the file, the file the default. All mistakes are
// reported together, each with its source.
//
// Start reading at Config, then options.go (the table), then file.go.
package config

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/cluster"
	"github.com/ferrymq/ferrymq/internal/sys/memory"
	"github.com/ferrymq/ferrymq/internal/text/bytesize"
	"github.com/ferrymq/ferrymq/server/oidc"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Config of a node.
type Config struct {
	Node string // name, unique in the cluster
	Zone string // replicas of a shard are placed in different zones; "": none
	Data string // directory

	Definitions string // file that is applied before the node is ready; "": none

	Listen          string // clients, peers and Raft
	Advertise       string // address for other nodes; "": Listen
	AdvertiseClient string // address for clients; "": Advertise
	Gossip          string
	AdvertiseGossip string // "": Gossip
	HTTP            string // metrics and health, or HTTPOff
	API             string // the HTTP API and SQS; "" or HTTPOff: off
	AMQP            string // "" or HTTPOff: off
	APIURL          string // how programs reach API, without a final slash; "": as in each request

	Join            []string // gossip addresses of other nodes
	BootstrapExpect int      // nodes that form a new cluster; 0: never form one
	ClusterKeyFile  string   // "": nodes do not authenticate each other

	// AMQPAnonymous permits the mechanism ANONYMOUS of AMQP 1.0. See OffersAnonymous.
	AMQPAnonymous bool

	// Compress compresses the traffic with the other nodes that have it too.
	Compress bool

	// WithoutClusterKey permits no ClusterKeyFile outside loopback.
	WithoutClusterKey bool
	// ClusterKeyAccept is the file of a second key that other nodes may use. It need not exist.
	ClusterKeyAccept string
	// SQSKeyFile has the secret from which nodes compute the keys of tokens. See SQSKeyPath.
	SQSKeyFile string
	// EncryptedDisks is the operator's statement that Data is on an encrypted disk.
	EncryptedDisks bool
	// AWSAccount is in the URLs and ARNs of SQS and SNS. "" means the door's default.
	AWSAccount string

	Secure      string // directory from which Load takes the name, the certificates and the cluster key
	TLSCert     string // "": no TLS
	TLSKey      string
	TLSCA       string
	TLS         string // TLSAccept or TLSRequire; "": TLSRequire if there is a certificate
	WithoutAuth bool   // no warning that clients need no credentials

	PasswordsWithoutTLS bool // also from other machines
	TokensWithoutTLS    bool // and the signatures of SQS, also from other machines

	OIDC        oidc.Settings   // of the flags; see Issuers
	OIDCIssuers []oidc.Settings // of the file

	AuditLog string // file; "": the log

	LogStore      string // LogStoreWAL or LogStoreBolt
	StoreDeadline time.Duration
	SnapshotBytes Bytes  // log written between two snapshots
	TrailingBytes Bytes  // log kept behind a snapshot for slow nodes
	LogFileBytes  Bytes  // size of each file of the log
	MemoryLimit   Mark   // of message bodies and of the Go runtime; Load turns a percentage into a size
	DiskLow       Mark   // free disk space below which publishes are refused
	MessageMax    Bytes  // 0: by the memory limit; see MessageBytes
	PublishRate   int    // messages per second of one connection; 0: no limit
	PublishBurst  int    // messages of one connection at once; 0: the rate
	MetricQueues  int    // queues of a group with their own metrics
	TraceEvents   *int   // nil: by the memory limit; see TraceSize
	Connections   int    // of clients
	LogLevel      string // debug, info, warn, error
	LogFormat     string // text or json

	MachineVersion int // limit of the cluster's machine version while this node is a member; 0: none

	HeartbeatTimeout   time.Duration // 0 here and in the next two: see cluster.Timeouts
	ElectionTimeout    time.Duration
	LeaderLeaseTimeout time.Duration
	CommitTimeout      time.Duration
	ShutdownTimeout    time.Duration // for the transfer of leadership and for draining

	Pprof bool

	Console       string // off, read or write; "": read on a loopback address, otherwise off
	ConsoleBodies bool
	ConsoleURL    string // how people reach the console, without a final slash
	File          string // configuration file, "" for none

	// Nodes is the number of nodes that share this process, its memory and its open
	// files; 0: one. It is not a setting.
	Nodes int
	// InTest is set for a node inside the process of a test. It leaves the garbage collector alone, and
	// holds no disk space in reserve. It is not a setting.
	InTest bool

	Founding Founding
	Dev      Dev
}

// Founding has what the environment gives a new cluster: FERRY_USER and FERRY_PASSWORD, and in a container
// the settings of RabbitMQ. A cluster that was founded without a password does not get these users.
type Founding struct {
	Login    string // of the default user; "": none
	Named    bool   // Login is from FERRY_USER, and so no leftover of RabbitMQ
	Password access.Secret
	Source   string // the variable or line that has Password

	Account *access.Account // the tags and permissions of the default user; nil: it is an administrator

	Vhost       string // is created if it is missing; "": none
	Definitions string // the file that RabbitMQ would load; "" with Config.Definitions

	// With these, the user or the definitions also count in a cluster that exists, and close it.
	UserAtAnyStart, DefinitionsAtAnyStart bool
	// With this, definitions without users also count in a cluster that began without them, but cannot stop its start.
	QueuesAtAnyStart bool

	// QuorumByDefault gives the vhosts without a default queue type the type quorum. A node keeps the value of its
	// first start.
	QuorumByDefault bool

	// NoAnonymous is set if RabbitMQ would not take the mechanism ANONYMOUS for guest:guest. It counts at every start.
	NoAnonymous bool

	Guard   error // a setting that kept out guest, and has no effect; stops a first start that would let guest in
	Mistake error // stops the first start
	Unused  error // a setting that may have a password; stops the first start unless there are other users

	GuardRemedy string // the way out of Guard, if that is not a password
}

// Dev has what only `ferry dev` gives a node. These are not settings.
type Dev struct {
	API, AMQP   []string // further addresses
	Credentials string   // file that the node writes for local commands, if they need credentials
}

// Log stores.
const (
	LogStoreWAL  = "wal"
	LogStoreBolt = "boltdb"
)

// Bounds of the settings.
const (
	NodeNameMax        = 64
	BootstrapExpectMax = 9
	MessageMaxMax      = Bytes(api.MaxBodyBytesV4)
	MessageMaxMin      = Bytes(1 << 10)
	MemoryLimitMin     = Bytes(32 << 20)
	ConnectionsMax     = 1 << 20
	PublishRateMax     = 100_000_000
	TraceEventsMax     = 10_000_000
	MetricQueuesMax    = 10_000
	TimeoutMin         = 20 * time.Millisecond
	TimeoutMax         = time.Minute
	joinMax            = 64
	fileBytesMax       = 1 << 20
)

// Values of Config.Console.
const (
	ConsoleOff   = "off"
	ConsoleRead  = "read"
	ConsoleWrite = "write"
)

// Default returns the default settings.
func Default() *Config {
	return &Config{
		Data:            "ferry-data",
		Listen:          "127.0.0.1:7700",
		Gossip:          "127.0.0.1:7701",
		HTTP:            "127.0.0.1:7702",
		API:             HTTPOff,
		AMQP:            HTTPOff,
		AMQPAnonymous:   true,
		LogStore:        LogStoreWAL,
		StoreDeadline:   10 * time.Second,
		SnapshotBytes:   DefaultSnapshotBytes,
		TrailingBytes:   256 << 20,
		LogFileBytes:    LogFileBytesMax,
		MemoryLimit:     Mark{Percent: memory.DefaultPercent},
		DiskLow:         Mark{Percent: 5, Bytes: 1 << 30},
		MetricQueues:    1000,
		Connections:     10000,
		LogLevel:        "info",
		LogFormat:       "text",
		CommitTimeout:   50 * time.Millisecond,
		ShutdownTimeout: 10 * time.Second,
		ConsoleBodies:   true,
	}
}

// derive fills settings whose default is another setting.
func (c *Config) derive() {
	c.HeartbeatTimeout, c.ElectionTimeout, c.LeaderLeaseTimeout = cluster.Timeouts(c.HeartbeatTimeout, c.ElectionTimeout, c.LeaderLeaseTimeout)
	if c.Advertise == "" {
		c.Advertise = c.Listen
	}
	if c.AdvertiseClient == "" {
		c.AdvertiseClient = c.Advertise
	}
	if c.AdvertiseGossip == "" {
		c.AdvertiseGossip = c.Gossip
	}
	c.ConsoleURL = strings.TrimSuffix(c.ConsoleURL, "/")
	c.APIURL = strings.TrimSuffix(c.APIURL, "/")
	if c.TLS == "" && c.TLSCert != "" {
		c.TLS = TLSRequire
	}
	if c.Console == "" {
		c.Console = ConsoleOff
		if host, err := splitAddr(c.HTTP); err == nil && loopback(host) {
			c.Console = ConsoleRead
		}
	}
	c.SizeMemoryLimit()
	c.MessageMax = c.LargestBody()
	c.TraceEvents = new(c.TraceSize())
}

// By default the trace has one event for every memoryPerEvent bytes of the memory limit, within these bounds. It
// then takes about 3% of the limit. A search reads all events.
const (
	memoryPerEvent  = 4 << 10
	traceDefaultMin = 100_000
	traceDefaultMax = 400_000 // five times as many cost a tenth of the throughput
)

// TraceSize returns --trace-events, or its default: the message events that all replicas keep together.
func (c *Config) TraceSize() int {
	if c.TraceEvents != nil {
		return *c.TraceEvents
	}
	events := int64(c.MemoryLimit.Bytes/memoryPerEvent) / int64(max(1, c.Nodes))
	return int(min(max(events, traceDefaultMin), traceDefaultMax))
}

// The parts of the memory limit that a message may have by default, and at most. A busy leader has about
// twenty copies of large messages at a time.
const (
	messagePart    = 64
	messagePartMin = 32
)

// LargestBody returns --message-max, or its default.
func (c *Config) LargestBody() Bytes {
	switch {
	case c.MessageMax != 0:
		return c.MessageMax
	case c.MemoryLimit.Bytes == 0:
		return MessageMaxMax
	}
	return min(max(c.MemoryLimit.Bytes/messagePart/mebibyte, 1)*mebibyte, MessageMaxMax)
}

// MessageBytes returns the size of the largest message that the node accepts, with its headers. Above 1 MiB
// they get room of their own, because RabbitMQ's limit is that of the body.
func (c *Config) MessageBytes() int {
	n := int(c.LargestBody())
	if n > api.MaxMessageBytes {
		n += api.LargeHeaderBytes
	}
	return n
}

// SizeMemoryLimit turns a memory limit in percent into a size. It removes the limit
// on a system that does not report its memory.
func (c *Config) SizeMemoryLimit() {
	if c.MemoryLimit.Percent == 0 {
		return
	}
	all, err := memory.Available()
	if err != nil {
		c.MemoryLimit.Percent = 0
		return
	}
	size := Bytes(c.MemoryLimit.Of(all.Bytes)) / mebibyte * mebibyte // a round number for people
	c.MemoryLimit = Mark{Bytes: max(size, MemoryLimitMin)}
}

const mebibyte = 1 << 20

// Bytes is a size, written like 64MiB, 1GiB, 512KiB or 1000.
type Bytes = bytesize.Bytes

// Mark is a limit of free space or memory: a size, a percentage of the total, or the
// smaller of both. It is written like 5%,1GiB; 0 is no limit.
type Mark struct {
	Bytes   Bytes // 0: no size
	Percent int   // 0: no percentage
}

// Largest percentages of settings.
const (
	diskPercentMax   = 50
	memoryPercentMax = 100
)

// ParseMark parses a mark with a percentage of at most percentMax.
func ParseMark(text string, percentMax int) (Mark, error) {
	var m Mark
	if strings.TrimSpace(text) == "0" {
		return m, nil
	}
	for part := range strings.SplitSeq(text, ",") {
		part = strings.TrimSpace(part)
		var twice bool
		if digits, share := strings.CutSuffix(part, "%"); share {
			n, err := strconv.Atoi(strings.TrimSpace(digits))
			if err != nil || n < 1 || n > percentMax {
				return Mark{}, fmt.Errorf("%q is not a percentage between 1%% and %d%%", part, percentMax)
			}
			twice, m.Percent = m.Percent != 0, n
		} else {
			n, err := bytesize.Parse(part)
			if err != nil {
				return Mark{}, err
			}
			if n == 0 {
				return Mark{}, fmt.Errorf("%q: 0 cannot be combined", text)
			}
			twice, m.Bytes = m.Bytes != 0, n
		}
		if twice {
			return Mark{}, fmt.Errorf("%q has two sizes or two percentages", text)
		}
	}
	return m, nil
}

// String returns the mark in the form that ParseMark accepts.
func (m Mark) String() string {
	var parts []string
	if m.Percent != 0 {
		parts = append(parts, strconv.Itoa(m.Percent)+"%")
	}
	if m.Bytes != 0 {
		parts = append(parts, m.Bytes.String())
	}
	if len(parts) == 0 {
		return "0"
	}
	return strings.Join(parts, ",")
}

// Of returns the mark in bytes for a total.
func (m Mark) Of(total uint64) uint64 {
	share := total / 100 * uint64(m.Percent)
	switch {
	case m.Bytes == 0:
		return share
	case m.Percent == 0:
		return uint64(m.Bytes)
	}
	return min(share, uint64(m.Bytes))
}

// diskLowSuspect is the size below which --disk-low probably has a decimal comma, or lacks its unit.
const diskLowSuspect = 1 << 10

// DiskLowWarning returns a warning if DiskLow is only a few bytes, as with "2,5%", or else "".
func (c *Config) DiskLowWarning() string {
	m := c.DiskLow
	if m.Bytes == 0 || m.Bytes >= diskLowSuspect {
		return ""
	}
	means := api.Count(int(m.Bytes), "byte")
	if m.Percent != 0 {
		means = fmt.Sprintf("the smaller of %s and %d%%, because a comma separates two values", means, m.Percent)
	}
	return "--disk-low keeps almost no space free: it means " + means + ". Use a whole percentage such as 3%, or a size such as 1GiB"
}

// DefaultSnapshotBytes is the default of --snapshot-bytes.
const DefaultSnapshotBytes = 256 << 20

// Bounds of Config.LogFileBytes. The larger one is the default.
const (
	LogFileBytesMin Bytes = 1 << 20
	LogFileBytesMax Bytes = 64 << 20
)
