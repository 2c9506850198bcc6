package definitions

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/client/definitions/internal/rabbitmq"
	"github.com/ferrymq/ferrymq/internal/text/textfile"
)

// Load returns the data for Read. path is a file, or a directory with RabbitMQ's definitions in several
// *.json files. Load joins those in the order of their names, and Read counts the lines through all of
// them.
func Load(path string) ([]byte, error) {
	if info, err := os.Stat(path); err != nil || !info.IsDir() {
		return loadFile(path) // it also reports a path that Stat has failed on
	}
	entries, err := os.ReadDir(path)
	if err != nil {
		return nil, err
	}
	var all []byte
	for _, e := range entries {
		if filepath.Ext(e.Name()) != ".json" || strings.HasPrefix(e.Name(), ".") {
			continue
		}
		text, err := loadJSON(filepath.Join(path, e.Name()))
		if err != nil {
			return nil, err
		}
		if all != nil {
			all = append(all, rabbitmq.Separator...) // it begins with a newline, so the file's last one is cut below
		}
		all = append(all, bytes.TrimSuffix(text, []byte("\n"))...)
		if len(all) > MaxBytes {
			return all, nil // Read refuses it
		}
	}
	if !isRabbitMQ(all) {
		return nil, fmt.Errorf("%s is a directory without *.json files of RabbitMQ's; Docker mounts a new directory if a file is missing on the host", path)
	}
	return all, nil
}

// noteSkipped names the files of a directory that Load skips, and that RabbitMQ would load.
func (d *Document) noteSkipped() {
	entries, _ := os.ReadDir(d.File) // none if it is no directory
	for _, e := range entries {
		if filepath.Ext(e.Name()) != ".json" && !strings.HasPrefix(e.Name(), ".") && len(d.Notes) < maxMistakes {
			d.Notes = append(d.Notes, located(d.File, 0, "left out (its name does not end in .json): "+printable(e.Name())))
		}
	}
}

// loadFile reads at most one byte more than MaxBytes, which is enough for Read to refuse the file.
func loadFile(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	data, err := io.ReadAll(io.LimitReader(f, MaxBytes+1))
	return data, errors.Join(err, f.Close())
}

// loadJSON returns the text of a file in UTF-8, or the mistake in its syntax.
func loadJSON(path string) ([]byte, error) {
	data, err := loadFile(path)
	if err != nil {
		return nil, err
	}
	r := newReader()
	// If decode fails, it has recorded a mistake, and there is no syntax to check.
	text, ok := decode(&r.mistakes, data)
	if line := textfile.InvalidLine(text); line > 0 {
		r.atLine(line, notUTF8)
	} else if m := rabbitmq.CheckSyntax(text); ok && m != nil {
		r.atLine(m.Line, "%s", m.Text)
	}
	return text, r.err(path, client.ErrInvalid)
}
