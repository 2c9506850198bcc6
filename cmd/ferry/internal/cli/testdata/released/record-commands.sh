#!/bin/sh
# Records the command line of a release: record-commands.sh COMMIT
# It writes into the folder COMMIT beside this script:
#   commands.txt  every command and flag, also the flags that the help hides
#   settings.yml  the default settings of a server, as a file for --config
set -eu
cd "$(dirname "$0")"
out=$PWD/$1 tests=$PWD/../..
source=$(mktemp -d)
trap 'rm -rf "$source"' EXIT
git -C "$(git rev-parse --show-toplevel)" archive "$1" | tar -x -C "$source"
cd "$source/cmd/ferry/internal/cli"
rm ./*_test.go
cp "$tests/commandtree_test.go" "$tests/describe_test.go" .
cat > record_test.go <<'END'
package cli

import (
	"os"
	"strings"
	"testing"
)

func TestRecord(t *testing.T) {
	var settings strings.Builder
	code := Run(t.Context(), strings.Fields("server --print-config --node n1 --memory-limit 1GiB"),
		Streams{Out: &settings, Err: os.Stderr, Env: func(string) (string, bool) { return "", false }})
	for name, text := range map[string]string{"commands.txt": strings.Join(describeCommands(), "\n") + "\n", "settings.yml": settings.String()} {
		if err := os.WriteFile(os.Getenv("OUT")+"/"+name, []byte(text), 0o644); err != nil || code != ExitOK {
			t.Fatal(code, err)
		}
	}
}
END
OUT=$out go test -count=1 -vet=off -run '^TestRecord$' .
