package cli

import (
	"cmp"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/ferrymq/ferrymq/server"
	"github.com/ferrymq/ferrymq/server/config"
	"github.com/ferrymq/ferrymq/transport/certs"
)

// This file has what differs inside of the image. There `ferry dev` is one node: three would share one
// volume, and would send native clients to ports that are not published.

const (
	containerVariable   = "FERRY_CONTAINER" // the Dockerfile sets it
	dataVariable        = "FERRY_DATA"
	definitionsVariable = "FERRY_DEFINITIONS"
)

func (a *app) inContainer() bool {
	in, _ := strconv.ParseBool(a.env(containerVariable, ""))
	return in
}

func pathExists(parts ...string) bool {
	_, err := os.Stat(filepath.Join(parts...))
	return err == nil
}

// hasNodeData reports whether a node has used a directory. Its identity may be lost.
func hasNodeData(dir string) bool {
	return pathExists(dir, "identity.json") || pathExists(dir, "group-0")
}

// container is the command of a container that is given none. That was `server` up to 0.3.0, and a
// container with the settings or the data of a server must not become an open `dev`.
func (a *app) container() *cobra.Command {
	return &cobra.Command{Use: "container", Hidden: true, RunE: func(cmd *cobra.Command, _ []string) error {
		c := a.dev()
		ofServer := []string{"FERRY_CONFIG", "FERRY_ADVERTISE", "FERRY_JOIN", "FERRY_BOOTSTRAP_EXPECT", "FERRY_SECURE", "FERRY_CLUSTER_KEY_FILE"}
		if slices.ContainsFunc(ofServer, func(name string) bool { return a.env(name, "") != "" }) || hasNodeData(a.serverDir(a.env(dataVariable, ""))) {
			c = a.server()
		}
		return c.RunE(cmd, nil)
	}}
}

// containerData returns the data directory of `ferry dev` in a container.
func (a *app) containerData() string { return a.devDir(a.env(dataVariable, "")) }

// devDir returns the directory that `ferry dev` uses in a container where `ferry server` is given data.
func (a *app) devDir(data string) string {
	if filepath.Clean(data) != a.imageRoot+imageData {
		return data
	}
	return a.imageRoot + keptDir(os.DirFS(a.imageRoot+"/"))
}

// serverDir returns the directory of a server that is given data. A new one chooses its volume as `ferry dev` does.
func (a *app) serverDir(data string) string {
	if !a.inContainer() || hasNodeData(data) {
		return data
	}
	return a.devDir(data)
}

// useDataOfDev lets a server go on with the node that `ferry dev` has left in the volume. The data is not
// moved, so an interrupted start changes nothing.
func (a *app) useDataOfDev(c *config.Config) error {
	dir := a.devDir(c.Data)
	data := filepath.Join(dir, "n1")
	c.Data = a.serverDir(c.Data)
	switch {
	case !hasNodeData(data) && !hasNodeData(c.Data) && hasNodeData(filepath.Join(dir, "ferrymq", "n1")):
		return fmt.Errorf("%s/ferrymq has the messages and users of a single container: mount the volume where it was before, such as /var/lib/rabbitmq", dir)
	case !hasNodeData(data):
		return nil
	case hasNodeData(c.Data):
		a.say("Warning: this node uses %s, and not the messages and users of the single container in %s. To use those, set %s=%[2]s and FERRY_NODE=n1.",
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
func (a *app) checkDataOfServer(dir string) error {
	if !hasNodeData(dir) {
		return nil
	}
	data := filepath.Join(dir, "n1")
	if !hasNodeData(data) {
		return usagef("%s has the messages and users of a server: run the container without the command dev, or mount another volume", dir)
	}
	a.say("Warning: this node uses %s, and not the messages and users of the server in %s. To use those, run the container without the command dev.", data, dir)
	return nil
}

// nodeData returns the default of --data for the tools that read the directory of a node.
func (a *app) nodeData() string {
	data := a.serverDir(a.env(dataVariable, config.Default().Data))
	if a.inContainer() && pathExists(a.containerData(), "n1") && !hasNodeData(data) {
		return filepath.Join(a.containerData(), "n1")
	}
	return data
}

// localCredentials returns the file with which commands log in to the closed node of their
// container, or "".
func (a *app) localCredentials() string {
	for _, dir := range []string{a.containerData(), a.nodeData()} { // of dev, and of server
		if path := filepath.Join(dir, server.CredentialsFile); a.inContainer() && pathExists(path) {
			return path
		}
	}
	return ""
}

// containerSettings returns the settings of the one node. They are those of `ferry server` with other
// defaults. None depends on the name or address of the container, so the next one can use the volume.
func (a *app) containerSettings(f *devFlags, given *pflag.FlagSet, dir string) (*config.Config, error) {
	port := func(offset int) string { return ":" + strconv.Itoa(f.port+offset) }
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
		fixed["FERRY_LISTEN"], fixed[httpVariable] = port(0), port(2)
	}
	env := func(name string) string { return cmp.Or(fixed[name], a.env(name, ""), defaults[name]) }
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
	c.Founding = a.founding(c.Definitions, true)
	c.Dev.Credentials = filepath.Join(dir, server.CredentialsFile)
	// Other containers do not see published ports, so the node itself has those of the brokers that it replaces.
	if a.env("FERRY_AMQP", "") == "" && !given.Changed("port") {
		c.Dev.AMQP = []string{":5672"}
	}
	if a.env("FERRY_API", "") == "" && !given.Changed("port") {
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
