// Package image has what `ferry` does differently inside its container image, where it stands in for the images of
// RabbitMQ and ElasticMQ. It reads their variables, files and volumes, and imitates the programs that Compose files
// call. It returns the settings of a node, and never starts one itself.
//
// Start reading at container.go for the settings, and at programs.go for the programs. founding.go finds the default
// user and the definitions, foundingguards.go the settings that forbid an open start, and mounts.go the volume.
// curl.go is the largest of the programs.
package image

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
)

// HTTPVariable has the address of a node's health page.
const HTTPVariable = "FERRY_HTTP"

const (
	containerVariable   = "FERRY_CONTAINER" // the Dockerfile sets it
	dataVariable        = "FERRY_DATA"
	definitionsVariable = "FERRY_DEFINITIONS"
)

// ErrUsage matches the error of a program that was called with wrong arguments.
var ErrUsage = errors.New("wrong arguments")

type usageError struct{ error }

func (usageError) Is(target error) bool { return target == ErrUsage }

func usagef(format string, args ...any) error { return usageError{fmt.Errorf(format, args...)} }

// Process is one run of `ferry`, inside or outside of the image.
type Process struct {
	Env       func(name string) (string, bool)
	Out, Err  io.Writer
	Root      string                      // the directory that has the volumes; "" except in tests
	StartNode func(context.Context) error // runs the node of a container that is given no command
}

// InContainer reports whether the process runs in the image.
func (p Process) InContainer() bool {
	in, _ := strconv.ParseBool(p.env(containerVariable, ""))
	return in
}

// env returns the value of a variable, or otherwise if it is empty.
func (p Process) env(name, otherwise string) string {
	if v, ok := p.Env(name); ok && v != "" {
		return v
	}
	return otherwise
}

func (p Process) say(format string, args ...any) { fmt.Fprintf(p.Err, format+"\n", args...) }
