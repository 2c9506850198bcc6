//go:build linux && access

package access

import (
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/certs"
)

func TestNoOutputHasASecret(t *testing.T) {
	t.Parallel()
	audit := filepath.Join(t.TempDir(), "audit")
	c := startCluster(t, nodes.Options{Nodes: 1, Secure: true, Args: []string{"--log-level", "debug", "--pprof", "--audit-log", audit}})
	n := c.Nodes()[0]
	c.createQueues("jobs")
	path := c.AddUser(c.t, "operator", "--admin")
	valid := readCredentials(t, path)
	token := valid.Token.Reveal()
	unknown, unknownPath := valid, filepath.Join(t.TempDir(), "unknown.cred")
	_, unknown.Token = access.NewToken("operator", time.Now(), time.Time{})
	require.NoError(t, unknown.Write(unknownPath))

	outputs := map[string]string{}
	worker, workerLog := background(t, command(t, thisBuild(t), []string{"FERRY_CREDENTIALS=" + path}, "reply", "jobs", "--exec", "env"))
	await(t, patience, "an answer", func() bool {
		r := ferry(t, path, "request", "jobs", "hi")
		outputs["environment of --exec"] = r.out
		return r.code == 0
	})
	require.Contains(t, outputs["environment of --exec"], "FERRY_CREDENTIALS="+path)
	for _, pid := range []int{worker.Pid(), n.Pid()} {
		outputs[fmt.Sprint("process ", pid)] = readFile(t, fmt.Sprintf("/proc/%d/cmdline", pid))
	}
	for _, page := range []string{"/debug/pprof/cmdline", "/metrics"} {
		status, body := get(t, n, path, page)
		require.Equal(t, http.StatusOK, status, body)
		outputs[page] = body
		_, outputs["refused "+page] = get(t, n, unknownPath, page)
	}
	for _, line := range []string{"user list", "user list -o json", "access show --tokens", "connection list -o json", "cluster status",
		"backup create -", "publish --help", "server --print-config --bootstrap-expect 1 --secure " + n.Secure} {
		outputs[line] = ferry(t, path, strings.Fields(line)...).ok(t)
	}
	outputs["Go values"] = fmt.Sprintf("%v %+[1]v %#[1]v %[1]s", []client.Credentials{valid, readCredentials(t, c.Credentials())})

	damaged := filepath.Join(t.TempDir(), "damaged.cred")
	require.NoError(t, os.WriteFile(damaged, []byte("tokn: "+token), 0o600))
	for mistake, r := range map[string]ran{
		"unknown token":           ferry(t, unknownPath, "queue", "list"),
		"damaged file":            ferry(t, damaged, "queue", "list"),
		"token as path":           ferry(t, token, "queue", "list"),
		"content as path":         ferry(t, readFile(t, c.Credentials()), "queue", "list"),
		"cluster key as file":     ferry(t, filepath.Join(n.Secure, certs.ClusterKeyFile), "queue", "list"),
		"password in the URL":     ferry(t, "", "queue", "list", "--url", "ferrys://me:open-sesame@"+n.Addr),
		"password in bench's URL": ferry(t, "", "bench", "--url", "ferrys://"+n.Addr+"?password=open-sesame"),
		"token as its ID":         c.ferry("user", "token", "operator", "--remove", token),
		"token as user":           c.ferry("user", "remove", token),
		"credentials as document": c.ferry("access", "apply", "-f", path),
	} {
		require.NotZero(t, r.code, mistake)
		outputs[mistake] = r.out + r.err
	}

	require.NoError(t, c.Stop(step(t)))
	outputs["log dump"] = ferry(t, "", "log", "dump", "--whole", "--data", n.Data).ok(t)
	for _, file := range []string{n.Log, audit, workerLog} {
		outputs[file] = readFile(t, file)
	}
	require.Contains(t, outputs[audit], "operator")
	require.NoError(t, filepath.WalkDir(n.Data, func(file string, e fs.DirEntry, err error) error {
		if err == nil && e.Type().IsRegular() {
			outputs[file] = strings.TrimRight(readFile(t, file), "\x00")
		}
		return err
	}))

	secretOf := func(token string) string { return strings.Split(token, ".")[2] }
	secondLine := func(key string) string { return strings.Split(key, "\n")[2] } // the first begins alike in all keys
	for name, secret := range map[string]string{
		"token": secretOf(token), "unknown token": secretOf(unknown.Token.Reveal()), "password": "open-sesame",
		"cluster key":  strings.TrimSpace(readFile(t, filepath.Join(n.Secure, certs.ClusterKeyFile))),
		"key of node":  secondLine(readFile(t, filepath.Join(n.Secure, certs.NodeKeyFile))),
		"key of admin": secondLine(readCredentials(t, c.Credentials()).Key.Reveal()),
	} {
		for where, text := range outputs {
			for _, form := range printedForms([]byte(secret)) {
				require.False(t, strings.Contains(text, form), "%s has the %s", where, name)
			}
		}
	}
}

// printedForms returns how a secret appears as a part of a text or of printed bytes.
func printedForms(secret []byte) []string {
	forms := []string{string(secret), hex.EncodeToString(secret), strings.Trim(fmt.Sprint(secret), "[]")}
	for shift := range 3 {
		forms = append(forms, base64.StdEncoding.EncodeToString(secret[shift:shift+9]))
	}
	return forms
}
