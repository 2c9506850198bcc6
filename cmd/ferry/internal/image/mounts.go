package image

import (
	"cmp"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// This file reads what a Compose service still mounts for the broker that FerryMQ replaces. root is the
// file system of the container.

const imageData = "/data" // the volume of the Dockerfile

var (
	// rabbitVolumes are the places at which RabbitMQ's images keep messages, the innermost first.
	rabbitVolumes = []string{"/var/lib/rabbitmq/mnesia", "/var/lib/rabbitmq", "/bitnami/rabbitmq/mnesia", "/bitnami"}
	// anonymousVolume matches the source of a volume that the next container does not get.
	anonymousVolume = regexp.MustCompile(`/[0-9a-f]{64}(/_data)?$`)
)

// mountWarnings says what FerryMQ does not take from the paths that match a pattern.
var mountWarnings = []struct{ path, text string }{
	{"/var/lib/rabbitmq/mnesia/*@*", "RabbitMQ's queues, users and messages are not read: see docs/guides/rabbitmq.md to bring them over"},
	{rabbitConf, "only the default user, vhost and queue type, and the path of the definitions count"},
	{"/etc/rabbitmq/rabbitmq.config", "it is not read: set FERRY_DEFINITIONS, FERRY_USER and FERRY_PASSWORD for its definitions and its user"},
}

// variableWarnings says what FerryMQ does not take from a variable of Bitnami's image.
var variableWarnings = []struct{ name, text string }{
	{"RABBITMQ_CLUSTER_NODE_NAME", "it is not read, so this node gets neither queues nor users from that one: see docs/operations/clustering.md"},
	{"RABBITMQ_VHOSTS", "it is not read: list the vhosts in a file of definitions, and set FERRY_DEFINITIONS"},
}

// WarnOfIgnored names the variables and mounts of a container that have less effect than a user expects.
func (p Process) WarnOfIgnored() {
	if !p.InContainer() {
		return
	}
	for _, name := range []string{"FERRY_PASSWORD", "RABBITMQ_DEFAULT_PASS", "RABBITMQ_PASSWORD"} {
		if text, set := p.Env(name); set && text == "" {
			p.say("Warning: %s is empty, and sets no password.", name)
		}
	}
	for _, v := range variableWarnings {
		if p.env(v.name, "") != "" {
			p.say("Warning: %s: %s.", v.name, v.text)
		}
	}
	for _, m := range mountWarnings {
		if found, _ := filepath.Glob(m.path); len(found) > 0 && !isEmptyDir(found[0]) {
			p.say("Warning: %s: %s.", found[0], m.text)
		}
	}
}

// isEmptyDir reports whether a path is what Docker mounts for a file that is missing on the host.
func isEmptyDir(parts ...string) bool {
	entries, err := os.ReadDir(filepath.Join(parts...))
	return err == nil && len(entries) == 0
}

// keptDir returns the directory that has the node's data, or else the first that outlasts the container:
// imageData, or one in RabbitMQ's volume. moved is the data directory that RabbitMQ's variables name, or "".
func keptDir(root fs.FS, moved string) string {
	mounts, _ := fs.ReadFile(root, "proc/self/mountinfo") // without it, no volume is known to last
	lasts := map[string]bool{}
	for line := range strings.Lines(string(mounts)) {
		if f := strings.Fields(line); len(f) > 4 {
			lasts[f[4]] = !anonymousVolume.MatchString(f[3])
		}
	}
	volumes := slices.Concat([]string{imageData}, rabbitVolumes)
	for dir := path.Clean("/" + moved); dir != "/"; dir = path.Dir(dir) {
		if lasts[dir] {
			volumes = append(volumes, dir)
		}
	}
	var first string
	for _, volume := range volumes {
		dir := volume
		if volume != imageData {
			dir += "/ferrymq"
		}
		has := func(name string) bool {
			_, err := fs.Stat(root, path.Join(dir[1:], name))
			return err == nil
		}
		// A server in imageData must not hide the data of dev in another volume.
		if has("n1") || (volume != imageData && has("group-0")) {
			return dir
		}
		if lasts[volume] {
			first = cmp.Or(first, dir)
		}
	}
	return cmp.Or(first, imageData)
}
