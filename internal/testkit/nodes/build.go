package nodes

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// Build returns the ferry program that a test runs: the one that FERRY_BINARY
// names, or one that Build builds in dir.
func Build(dir string) (string, error) {
	if path := os.Getenv("FERRY_BINARY"); path != "" {
		return path, nil
	}
	path, err := filepath.Abs(filepath.Join(dir, "ferry"))
	if err != nil {
		return "", err
	}
	// The caller may be in another module, which lacks the requirements of the program.
	root, err := exec.Command("go", "list", "-m", "-f", "{{.Dir}}", "github.com/ferrymq/ferrymq").Output()
	if err != nil {
		return "", fmt.Errorf("find the source of ferry: %w", err)
	}
	text, err := exec.Command("go", "build", "-C", strings.TrimSpace(string(root)), "-o", path, "./cmd/ferry").CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("build ferry: %w: %s", err, text)
	}
	return path, nil
}
