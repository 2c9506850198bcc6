package main

import (
	"bytes"
	"context"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
)

// file is the published file. Every line begins with its number, from 0.
type file struct {
	lines [][]byte
	bytes int
}

// makeFile concatenates source files of the Go standard library to a file with at least
// the given number of lines, and reads it.
func makeFile(ctx context.Context, dir string, lines int) (*file, error) {
	root, err := exec.CommandContext(ctx, "go", "env", "GOROOT").Output()
	if err != nil {
		return nil, fmt.Errorf("find the Go sources: %w", err)
	}
	var text bytes.Buffer
	count := 0
	sources := os.DirFS(filepath.Join(strings.TrimSpace(string(root)), "src")) // may be a symbolic link
	err = fs.WalkDir(sources, ".", func(path string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case count >= lines:
			return fs.SkipAll
		case d.IsDir() || filepath.Ext(path) != ".go":
			return nil
		}
		source, err := fs.ReadFile(sources, path)
		for line := range strings.Lines(string(source)) {
			fmt.Fprintf(&text, "%d\t%s\n", count, strings.TrimRight(line, "\r\n"))
			count++
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	if count < lines {
		return nil, fmt.Errorf("the Go sources have only %d lines", count)
	}
	path := filepath.Join(dir, "lines.txt")
	if err := os.WriteFile(path, text.Bytes(), 0o600); err != nil {
		return nil, err
	}
	written, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	return &file{lines: bytes.Split(bytes.TrimSuffix(written, []byte{'\n'}), []byte{'\n'}), bytes: len(written)}, nil
}

// lineOf returns the number of the line with this text, and an error if it is not a line
// of the file.
func (f *file) lineOf(body []byte) (int, error) {
	digits, _, _ := bytes.Cut(body, []byte{'\t'})
	n, err := strconv.Atoi(string(digits))
	if err != nil || n < 0 || n >= len(f.lines) {
		return 0, fmt.Errorf("a message that is no line of the file: %.60q", body)
	}
	if !bytes.Equal(body, f.lines[n]) {
		return 0, fmt.Errorf("line %d was changed: %.60q", n, body)
	}
	return n, nil
}
