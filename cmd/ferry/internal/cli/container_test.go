package cli

import (
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/server/config"
)

const (
	containerVariable = "FERRY_CONTAINER"
	dataVariable      = "FERRY_DATA"
	imageData         = "/data"
)

// imageEnv returns the environment of a container, with further names and values.
func imageEnv(t *testing.T, pairs ...string) map[string]string {
	env := map[string]string{containerVariable: "true", dataVariable: t.TempDir(), "FERRY_LISTEN": "0.0.0.0:7700", "FERRY_GOSSIP": "0.0.0.0:7701"}
	for i := 0; i < len(pairs); i += 2 {
		env[pairs[i]] = pairs[i+1]
	}
	return env
}

func settingsOfDev(env map[string]string, port int) ([]*config.Config, error) {
	a := &app{Streams: Streams{Env: func(name string) (string, bool) { v, ok := env[name]; return v, ok }}}
	return a.devSettings(&devFlags{port: port, logLevel: "error", logStore: config.LogStoreWAL}, a.dev().Flags(), env[dataVariable])
}

func TestDevInAContainerIsOneNodeThatNoOtherCanJoin(t *testing.T) {
	all, err := settingsOfDev(imageEnv(t, "FERRY_API", ":4566"), devPort)
	require.NoError(t, err)
	require.Len(t, all, 1)
	c := all[0]
	require.FileExists(t, c.ClusterKeyFile)
	require.False(t, c.AcceptsAnyNode())
	require.True(t, c.EncryptedDisks)
	require.Equal(t, []string{":5672", ":7704"}, append(c.Dev.AMQP, c.AMQP))
	require.Equal(t, []string{":4566"}, append(c.Dev.API, c.API))

	all, err = settingsOfDev(imageEnv(t, "RABBITMQ_DEFAULT_USER", "shop"), devPort)
	require.NoError(t, err)
	require.ErrorContains(t, all[0].Founding.Unused, `"shop" has no password`)
}

func TestAContainerHasThePortAndTheAccountOfLocalStack(t *testing.T) {
	all, err := settingsOfDev(imageEnv(t, "FERRY_AWS_ACCOUNT", "000000000000"), devPort)
	require.NoError(t, err)
	require.Equal(t, "000000000000", all[0].AWSAccount)
	l, err := net.Listen("tcp", ":4566")
	isFree := err == nil && l.Close() == nil
	require.Equal(t, isFree, slices.Contains(all[0].Dev.API, ":4566"))

	all, err = settingsOfDev(imageEnv(t, httpVariable, ":4566"), devPort)
	require.NoError(t, err)
	require.NotContains(t, all[0].Dev.API, ":4566")
}

func TestThreeNodesOfDevStayOnLoopback(t *testing.T) {
	ofThree := imageEnv(t)
	require.NoError(t, os.Mkdir(filepath.Join(ofThree[dataVariable], "n2"), 0o700))
	for _, env := range []map[string]string{imageEnv(t, containerVariable, ""), ofThree} {
		all, err := settingsOfDev(env, 0)
		require.NoError(t, err)
		require.Len(t, all, devNodes)
		for _, c := range all {
			require.False(t, c.OffLoopback())
		}
	}
}

func TestContainerOfAServerDoesNotBecomeDev(t *testing.T) {
	// A user without a password would end dev before it listens.
	withData := imageEnv(t, "FERRY_USER", "shop")
	require.NoError(t, os.WriteFile(filepath.Join(withData[dataVariable], "identity.json"), nil, 0o600))
	for _, env := range []map[string]string{imageEnv(t, "FERRY_USER", "shop", "FERRY_ADVERTISE", "n1:7700"), withData} {
		require.Contains(t, ferry(t, env, "", "container").err, "--cluster-key-file: required")
	}
	require.Contains(t, ferry(t, imageEnv(t, "FERRY_USER", "shop", "FERRY_CLUSTER_KEY_FILE", "key"), "", "container").err, "--advertise")
}

// volumeWith returns the environment of a container whose volume has these files.
func volumeWith(t *testing.T, files string, pairs ...string) map[string]string {
	env, volume := imageEnv(t, pairs...), fstest.MapFS{}
	for file := range strings.FieldsSeq(files) {
		volume[file] = &fstest.MapFile{}
	}
	require.NoError(t, os.CopyFS(env[dataVariable], volume))
	return env
}

func TestServerGoesOnWithTheDataOfASingleContainer(t *testing.T) {
	for _, c := range []struct{ files, node, settings, says string }{
		{"n1/identity.json sqs.key", "", `(?s)node: n1\n.*data: VOLUME/n1\n.*sqs-key-file: VOLUME/sqs.key`, "^$"},
		{"n1/group-0/log", "n1", `data: VOLUME/n1\n`, "^$"},
		{"", "n2", `data: VOLUME\n`, "^$"},
		{"n1/identity.json identity.json", "a", `data: VOLUME\n`, "Warning.*FERRY_DATA=VOLUME/n1 "},
		{"n1/identity.json", "n2", "^$", `VOLUME/n1 has .* but this node is n2`},
		{"ferrymq/n1/identity.json", "n1", "^$", "mount the volume where it was before"},
		{"n1/identity.json n2/identity.json", "n1", "^$", "VOLUME has the data of several nodes"},
	} {
		env := volumeWith(t, c.files, "FERRY_NODE", c.node, "FERRY_LISTEN", "", "FERRY_GOSSIP", "", "FERRY_BOOTSTRAP_EXPECT", "1")
		got, plain := ferry(t, env, "", "server", "--print-config"), strings.NewReplacer(env[dataVariable], "VOLUME", `"`, "")
		require.Regexp(t, c.settings, plain.Replace(got.out), c)
		require.Regexp(t, c.says, plain.Replace(got.err), c)
	}
}

func TestServerKeepsItsDataInTheVolumeOfRabbitMQ(t *testing.T) {
	const kept = "var/lib/rabbitmq/ferrymq"
	for _, c := range []struct{ existing, want string }{{"", kept}, {kept, kept}, {"data", "data"}} {
		root := t.TempDir()
		files := fstest.MapFS{"proc/self/mountinfo": {Data: []byte("9 2 8:0 /volumes/shop/_data /var/lib/rabbitmq rw\n")}}
		if c.existing != "" {
			files[c.existing+"/group-0/log"] = &fstest.MapFile{}
		}
		require.NoError(t, os.CopyFS(root, files))
		env := imageEnv(t, dataVariable, root+imageData, "FERRY_LISTEN", "", "FERRY_GOSSIP", "", "FERRY_BOOTSTRAP_EXPECT", "1")
		a := &app{imageRoot: root, Streams: Streams{Err: t.Output(), Env: func(name string) (string, bool) { v, ok := env[name]; return v, ok }}}
		settings, err := a.image().ServerSettings(config.Register(pflag.NewFlagSet("server", pflag.ContinueOnError)))
		require.NoError(t, err)
		require.Equal(t, filepath.Join(root, c.want), settings.Data, c)
		require.Equal(t, settings.Data, a.image().NodeData(), c)

		if c.existing != "" {
			// Only the data says that this is a server. A user without a password would end dev before it listens.
			env = imageEnv(t, dataVariable, root+imageData, "FERRY_USER", "shop")
			a.args = []string{"container"}
			require.ErrorContains(t, a.execute(t.Context()), "--cluster-key-file: required", c)
		}
	}
}

func TestDevDoesNotStartEmptyBesideTheDataOfAServer(t *testing.T) {
	_, err := settingsOfDev(volumeWith(t, "identity.json"), devPort)
	require.ErrorContains(t, err, "has the messages and users of a server")
}

func TestCommandsInAContainerUseTheDirectoryOfItsNode(t *testing.T) {
	for files, want := range map[string]string{"n1/identity.json n1/local.cred": "n1", "n1/identity.json identity.json local.cred": ""} {
		env := volumeWith(t, files)
		a := &app{Streams: Streams{Env: func(name string) (string, bool) { return env[name], true }}}
		require.Equal(t, filepath.Join(env[dataVariable], want), a.image().NodeData())
		require.Equal(t, filepath.Join(a.image().NodeData(), "local.cred"), a.image().LocalCredentials())
	}
}
