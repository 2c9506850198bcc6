package image

import (
	"strings"
	"testing"
	"testing/fstest"

	"github.com/stretchr/testify/require"
)

func TestContainerKeepsItsDataInAVolumeThatOutlastsIt(t *testing.T) {
	const old = "/var/lib/rabbitmq"
	for _, c := range []struct{ mounts, existing, want string }{
		{"", "", "/data"},
		{old, "", old + "/ferrymq"},
		{old + " " + old + "/mnesia", "", old + "/mnesia/ferrymq"},
		{old + "/.erlang.cookie", "", "/data"},
		{old + " /data", "", "/data"},
		{old + " /data", old + "/ferrymq", old + "/ferrymq"},
		{old, "/data", "/data"},
		{"/mq", "", "/mq/ferrymq"}, // RABBITMQ_MNESIA_BASE is in it
		{"/mq", "/data", "/data"},
	} {
		mounts := "9 2 8:0 /volumes/" + strings.Repeat("7d", 32) + "/_data /data rw\n"
		for at := range strings.FieldsSeq(c.mounts) {
			mounts += "9 2 8:0 /volumes/shop/_data " + at + " rw\n"
		}
		require.Equal(t, c.want, keptDir(fstest.MapFS{"proc/self/mountinfo": {Data: []byte(mounts)}, (c.existing + "/n1")[1:]: {}}, "/mq/mnesia"), c)
	}
	require.Equal(t, old+"/ferrymq", keptDir(fstest.MapFS{old[1:] + "/ferrymq/group-0": {}}, ""), "the data of a server")
}
