package image

import (
	"cmp"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/pflag"

	"github.com/ferrymq/ferrymq/server"
	"github.com/ferrymq/ferrymq/server/config"
	"github.com/ferrymq/ferrymq/transport/certs"
)

// This file has the data directory and the settings of a node in a container. There `ferry dev` is one node:
// three would share one volume, and would send native clients to ports that are not published.

func pathExists(parts ...string) bool {
	_, err := os.Stat(filepath.Join(parts...))
	return err == nil
}

// hasNodeData reports whether a node has used a directory. Its identity may be lost.
func hasNodeData(dir string) bool {
	return pathExists(dir, "identity.json") || pathExists(dir, "group-0")
}

// IsServer reports whether the container has the settings or the data of a server.
func (p Process) IsServer() bool {
	ofServer := []string{"FERRY_CONFIG", "FERRY_ADVERTISE", "FERRY_JOIN", "FERRY_BOOTSTRAP_EXPECT", "FERRY_SECURE", "FERRY_CLUSTER_KEY_FILE"}
	return slices.ContainsFunc(ofServer, func(name string) bool { return p.env(name, "") != "" }) || hasNodeData(p.serverDir(p.env(dataVariable, "")))
}

// DevData returns the data directory of `ferry dev` in a container.
func (p Process) DevData() string { return p.devDir(p.env(dataVariable, "")) }

// devDir returns the directory that `ferry dev` uses in a container where `ferry server` is given data.
func (p Process) devDir(data string) string {
	if filepath.Clean(data) != p.Root+imageData {
		return data
	}
	return p.Root + keptDir(os.DirFS(p.Root+"/"), p.env("RABBITMQ_MNESIA_DIR", p.env("RABBITMQ_MNESIA_BASE", "")))
}

// serverDir returns the directory of a server that is given data. A new one chooses its volume as `ferry dev` does.
func (p Process) serverDir(data string) string {
	if !p.InContainer() || hasNodeData(data) {
		return data
	}
	return p.devDir(data)
}

// useDataOfDev lets a server go on with the node that `ferry dev` has left in the volume. The data is not
// moved, so an interrupted start changes nothing.
func (p Process) useDataOfDev(c *config.Config) error {
	dir := p.devDir(c.Data)
	data := filepath.Join(dir, "n1")
	c.Data = p.serverDir(c.Data)
	switch {
	case !hasNodeData(data) && !hasNodeData(c.Data) && hasNodeData(filepath.Join(dir, "ferrymq", "n1")):
		return fmt.Errorf("%s/ferrymq has the messages and users of a single container: mount the volume where it was before, such as /var/lib/rabbitmq", dir)
	case !hasNodeData(data):
		return nil
	case hasNodeData(c.Data):
		p.say("Warning: this node uses %s, and not the messages and users of the single container in %s. To use those, set %s=%[2]s and FERRY_NODE=n1.",
			c.Data, data, dataVariable)
		return nil
	case pathExists(dir, "n2"):
		return fmt.Errorf("%s has the data of several nodes: choose one, as with %s=%s and FERRY_NODE=n1, or mount another volume", dir, dataVariable, data)
	case c.Node != "n1":
		return fmt.Errorf("%s has the messages and users of the node n1, but this node is %q: name it n1, in FERRY_NODE and in any certificate, or mount another volume", data, c.Node)
	}
	c.Data = data
	if c.SQSKeyPath() == "" && pathExists(dir, certs.SQSKeyFile) {
		c.SQSKeyFile = filepath.Join(dir, certs.SQSKeyFile)
	}
	return nil
}

// checkDataOfServer keeps `ferry dev` from starting empty and open beside the data of a server.
func (p Process) checkDataOfServer(dir string) error {
	if !hasNodeData(dir) {
		return nil
	}
	data := filepath.Join(dir, "n1")
	if !hasNodeData(data) {
		return fmt.Errorf("%s has the messages and users of a server: run the container without the command dev, or mount another volume", dir)
	}
	p.say("Warning: this node uses %s, and not the messages and users of the server in %s. To use those, run the container without the command dev.", data, dir)
	return nil
}

// NodeData returns the default of --data for the tools that read the directory of a node.
func (p Process) NodeData() string {
	data := p.serverDir(p.env(dataVariable, config.Default().Data))
	if p.InContainer() && pathExists(p.DevData(), "n1") && !hasNodeData(data) {
		return filepath.Join(p.DevData(), "n1")
	}
	return data
}

// LocalCredentials returns the file with which commands log in to the closed node of their
// container, or "".
func (p Process) LocalCredentials() string {
	for _, dir := range []string{p.DevData(), p.NodeData()} { // of dev, and of server
		if path := filepath.Join(dir, server.CredentialsFile); p.InContainer() && pathExists(path) {
			return path
		}
	}
	return ""
}

// DevSettings returns the settings of the one node of `ferry dev`. They are those of `ferry server`
// with other defaults. None depends on the name or address of the container, so the next one can use the volume.
func (p Process) DevSettings(firstPort int, given *pflag.FlagSet, dir string) (*config.Config, error) {
	if firstPort == 0 {
		return nil, fmt.Errorf("--port: a container needs ports that are known; %s=false runs three nodes on free ones", containerVariable)
	}
	if err := p.checkDataOfServer(dir); err != nil {
		return nil, err
	}
	port := func(offset int) string { return ":" + strconv.Itoa(firstPort+offset) }
	fixed := map[string]string{
		"FERRY_NODE": "n1", dataVariable: filepath.Join(dir, "n1"), "FERRY_BOOTSTRAP_EXPECT": "1",
		"FERRY_ADVERTISE": "127.0.0.1" + port(0), "FERRY_GOSSIP": "127.0.0.1" + port(1),
		"FERRY_CLUSTER_KEY_FILE": filepath.Join(dir, certs.ClusterKeyFile), "FERRY_SQS_KEY_FILE": filepath.Join(dir, certs.SQSKeyFile),
	}
	defaults := map[string]string{
		"FERRY_API": port(3), "FERRY_AMQP": port(4), "FERRY_CONSOLE": config.ConsoleWrite, "FERRY_LOG_LEVEL": "warn",
		"FERRY_ENCRYPTED_DISKS": "true", "FERRY_PASSWORDS_WITHOUT_TLS": "true",
	}
	if given.Changed("port") {
		fixed["FERRY_LISTEN"], fixed[HTTPVariable] = port(0), port(2)
	}
	env := func(name string) string { return cmp.Or(fixed[name], p.env(name, ""), defaults[name]) }
	set := pflag.NewFlagSet("server", pflag.ContinueOnError)
	flags := config.Register(set)
	for _, name := range []string{"definitions", "log-level", "log-store"} {
		if given.Changed(name) {
			_ = set.Set(name, given.Lookup(name).Value.String()) // Load checks the value
		}
	}
	c, err := config.Load(flags, func(name string) (string, bool) { return env(name), true })
	if err != nil {
		return nil, err
	}
	c.Founding = p.Founding(c.Definitions, true)
	c.Dev.Credentials = filepath.Join(dir, server.CredentialsFile)
	// Other containers do not see published ports, so the node itself has those of the brokers that it replaces.
	if p.env("FERRY_AMQP", "") == "" && !given.Changed("port") {
		c.Dev.AMQP = []string{":5672"}
	}
	if p.env("FERRY_API", "") == "" && !given.Changed("port") {
		c.Dev.API = []string{":15672", ":9324"}
		for _, port := range []string{elasticMQConsole, localStackPort} {
			if isSpare(c, port) {
				c.Dev.API = append(c.Dev.API, port)
			}
		}
	}
	return c, nil
}

// Earlier releases left these ports free, so they may have another use.
const (
	elasticMQConsole = ":9325" // ElasticMQ's web page
	localStackPort   = ":4566"
)

// isSpare reports whether neither a setting nor another program has a port, such as ":9325".
func isSpare(c *config.Config, port string) bool {
	if slices.ContainsFunc([]string{c.Listen, c.HTTP, c.AMQP}, func(addr string) bool { return strings.HasSuffix(addr, port) }) {
		return false
	}
	l, err := net.Listen("tcp", port)
	return err == nil && l.Close() == nil
}

// ServerSettings returns the settings of `ferry server`, also outside of the image.
func (p Process) ServerSettings(flags *config.Flags) (*config.Config, error) {
	c, err := config.Load(flags, p.Env)
	if err != nil {
		return nil, err
	}
	c.Founding = p.Founding(c.Definitions, false)
	if !p.InContainer() {
		return c, nil
	}
	defaults := config.Default()
	defaults.Founding = c.Founding
	// No client of a container is on loopback, so the password would otherwise work for none.
	defaults.PasswordsWithoutTLS = c.TLSCert == "" && (c.Founding.Login != "" || c.Founding.Definitions != "")
	if c.Secure == "" && !hasNodeData(c.Data) && hasNodeData(filepath.Join(p.devDir(c.Data), "n1")) {
		defaults.Node = "n1"
	}
	if c, err = config.LoadOver(defaults, flags, p.Env); err != nil {
		return nil, err
	}
	return c, p.useDataOfDev(c)
}
