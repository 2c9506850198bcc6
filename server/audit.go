package server

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
)

// auditFile is the path of the audit log. It is opened for each line, so that it can be rotated
// without a signal.
type auditFile string

// Write implements io.Writer.
func (path auditFile) Write(line []byte) (int, error) {
	f, err := os.OpenFile(string(path), os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)
	if err != nil {
		return 0, fmt.Errorf("--audit-log: %w", err)
	}
	n, err := f.Write(line)
	return n, errors.Join(err, f.Close())
}

// auditLogger returns the logger for audit lines. It fails if their file cannot be written.
func (n *node) auditLogger() (*slog.Logger, error) {
	if n.conf.AuditLog == "" {
		return n.log.With("audit", true), nil
	}
	file := auditFile(n.conf.AuditLog)
	if _, err := file.Write(nil); err != nil {
		return nil, err
	}
	h := slog.NewJSONHandler(file, &slog.HandlerOptions{ReplaceAttr: func(_ []string, a slog.Attr) slog.Attr {
		if a.Key == slog.LevelKey || a.Key == slog.MessageKey {
			return slog.Attr{}
		}
		return a
	}})
	return slog.New(h).With("node", n.conf.Node), nil
}
