package kubernetes

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	apps "k8s.io/api/apps/v1"
	batch "k8s.io/api/batch/v1"
	core "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"
)

// release runs the rendered pods of the chart as Docker containers, in the order of Helm and Kubernetes.
// It renders without lookup, and restarts no pod whose template has changed.
type release struct {
	t       *testing.T
	network string // also the start of the names of containers and volumes
	secrets map[string]map[string][]byte
	set     *apps.StatefulSet
	claim   string // the directory for a volume claim of the user
	running int    // pods of the set
}

func docker(args ...string) (string, error) {
	out, err := exec.Command("docker", args...).CombinedOutput()
	return strings.TrimSpace(string(out)), err
}

func newRelease(t *testing.T) *release {
	r := &release{t: t, network: fmt.Sprintf("ferrychart%d-%s", os.Getpid(), t.Name()), secrets: map[string]map[string][]byte{}}
	r.claim = r.emptyDirectory()
	r.docker("network", "create", r.network)
	t.Cleanup(func() {
		for _, id := range strings.Fields(r.docker("ps", "-aq", "--filter", "label="+r.network)) {
			if t.Failed() {
				t.Log(r.docker("logs", "--tail", "30", id))
			}
			r.docker("rm", "-fv", id)
		}
		for _, id := range strings.Fields(r.docker("volume", "ls", "-q", "--filter", "label="+r.network)) {
			r.docker("volume", "rm", id)
		}
		r.docker("network", "rm", r.network)
	})
	return r
}

func (r *release) docker(args ...string) string { return r.must(docker(args...)) }

func (r *release) must(out string, err error) string {
	require.NoError(r.t, err, out)
	return out
}

func (r *release) pod(ordinal int) string { return fmt.Sprintf("%s-%d", r.set.Name, ordinal) }

func (r *release) container(pod string) string { return r.network + "-" + pod }

// ferry runs a command in the first pod, as kubectl exec does.
func (r *release) ferry(args ...string) string {
	return r.docker(append([]string{"exec", r.container(r.pod(0)), "ferry"}, args...)...)
}

// upgrade applies the chart, and returns the output of its jobs. Like Argo CD, it also runs the hook
// pre-upgrade before the first start. After an error it does not go on.
func (r *release) upgrade(flags ...string) (string, error) {
	objects := render(r.t, flags...)
	before, err := r.runHook(objects, "pre-upgrade")
	if err != nil {
		return before, err
	}
	during, _ := r.apply(objects) // Helm reports only the failure of a hook
	after, err := r.runHook(objects, "post-upgrade")
	return before + during + after, err
}

// apply creates the objects that are no hooks, and returns the output of their job.
func (r *release) apply(objects []runtime.Object) (string, error) {
	r.storeSecrets(objects, "")
	r.set = one[*apps.StatefulSet](r.t, objects)
	for r.running > int(*r.set.Spec.Replicas) {
		r.running--
		r.deletePod(r.running)
	}
	for r.running < int(*r.set.Spec.Replicas) {
		r.startPod(r.running)
		r.running++
	}
	return r.runHook(objects, "")
}

// inHook reports whether an object belongs to a hook, or with "" to none.
func inHook(annotations map[string]string, hook string) bool {
	return slices.Contains(strings.Split(annotations["helm.sh/hook"], ","), hook)
}

func (r *release) storeSecrets(objects []runtime.Object, hook string) {
	for _, secret := range all[*core.Secret](objects) {
		if inHook(secret.Annotations, hook) && (secret.Immutable == nil || r.secrets[secret.Name] == nil) {
			r.secrets[secret.Name] = secret.Data
		}
	}
}

// runHook runs the jobs of a hook until one fails, and returns their output.
func (r *release) runHook(objects []runtime.Object, hook string) (output string, err error) {
	r.storeSecrets(objects, hook)
	for _, job := range all[*batch.Job](objects) {
		if err == nil && inHook(job.Annotations, hook) {
			var out string
			out, err = docker(r.runArgs(job.Name, job.Spec.Template.Spec, "--rm")...)
			output += out + "\n"
		}
	}
	return output, err
}

// mustUpgrade is like helm upgrade --wait.
func (r *release) mustUpgrade(flags ...string) string {
	out := r.must(r.upgrade(flags...))
	r.awaitReady()
	return out
}

func (r *release) awaitReady() {
	probe := r.set.Spec.Template.Spec.Containers[0].ReadinessProbe.HTTPGet
	url := fmt.Sprintf("http://127.0.0.1:%d%s", r.port(probe.Port.StrVal), probe.Path)
	for i := range r.running {
		require.EventuallyWithT(r.t, func(c *assert.CollectT) {
			out, err := docker("exec", r.container(r.pod(i)), "wget", "-Y", "off", "-qO-", url)
			assert.NoError(c, err, out)
		}, 3*time.Minute, time.Second, r.pod(i))
	}
}

func (r *release) port(name string) int32 {
	ports := r.set.Spec.Template.Spec.Containers[0].Ports
	i := slices.IndexFunc(ports, func(p core.ContainerPort) bool { return p.Name == name })
	require.NotEqual(r.t, -1, i, name)
	return ports[i].ContainerPort
}

// address returns the address on this machine of a port of a pod.
func (r *release) address(ordinal int, port string) string {
	return r.docker("port", r.container(r.pod(ordinal)), fmt.Sprint(r.port(port)))
}

func (r *release) startPod(ordinal int) {
	domain := fmt.Sprintf("%s.%s.svc", r.set.Spec.ServiceName, r.set.Namespace)
	flags := []string{"--detach", "--restart=always"}
	for _, alias := range []string{r.pod(ordinal), r.pod(ordinal) + "." + domain, domain} {
		flags = append(flags, "--network-alias", alias)
	}
	for _, port := range []string{"amqp", "api", "metrics"} {
		flags = append(flags, "--publish", fmt.Sprintf("127.0.0.1::%d", r.port(port)))
	}
	r.docker(r.runArgs(r.pod(ordinal), r.set.Spec.Template.Spec, flags...)...)
}

func (r *release) deletePod(ordinal int) {
	r.docker("stop", r.container(r.pod(ordinal)))
	r.docker("rm", r.container(r.pod(ordinal)))
}

// runArgs returns the arguments of docker that run a pod. Its group is that of the test, which
// replaces fsGroup.
func (r *release) runArgs(name string, pod core.PodSpec, flags ...string) []string {
	require.Len(r.t, pod.Containers, 1)
	require.Empty(r.t, pod.InitContainers)
	c := pod.Containers[0]
	args := append([]string{"run", "--name", r.container(name), "--label", r.network, "--network", r.network, "--no-healthcheck",
		"--read-only", "--cap-drop=ALL", "--security-opt=no-new-privileges", "--entrypoint", c.Command[0],
		"--user", fmt.Sprintf("%d:%d", *pod.SecurityContext.RunAsUser, os.Getgid())}, flags...)

	// The address of a container is not known yet, so the name of its pod stands for it.
	fields := map[string]string{"metadata.name": name, "status.podIP": name, "metadata.labels['topology.kubernetes.io/zone']": "eu.west"}
	references := []string{"$$", "$"}
	expand := func(text string) string { return strings.NewReplacer(references...).Replace(text) }
	for _, variable := range c.Env {
		value := expand(variable.Value)
		if variable.ValueFrom != nil {
			value = fields[variable.ValueFrom.FieldRef.FieldPath]
		}
		references = append(references, "$("+variable.Name+")", value)
		args = append(args, "--env", variable.Name+"="+value)
	}
	for _, mount := range c.VolumeMounts {
		source := r.container(name) + "-" + mount.Name
		if i := slices.IndexFunc(pod.Volumes, func(v core.Volume) bool { return v.Name == mount.Name }); i >= 0 {
			source = r.directory(pod.Volumes[i])
		} else {
			require.Equal(r.t, r.set.Spec.VolumeClaimTemplates[0].Name, mount.Name)
			r.docker("volume", "create", "--label", r.network, source)
		}
		args = append(args, "--volume", source+":"+mount.MountPath)
	}
	args = append(args, cmp.Or(os.Getenv("FERRY_IMAGE"), c.Image))
	for _, arg := range slices.Concat(c.Command[1:], c.Args) {
		args = append(args, expand(arg))
	}
	return args
}

func (r *release) emptyDirectory() string {
	dir := r.t.TempDir()
	require.NoError(r.t, os.Chmod(dir, os.ModeSetgid|0o770))
	return dir
}

// directory returns a directory with the files of a volume.
func (r *release) directory(volume core.Volume) string {
	if volume.PersistentVolumeClaim != nil {
		return r.claim
	}
	dir := r.emptyDirectory()
	write := func(path string, data []byte, mode *int32) {
		require.NoError(r.t, os.WriteFile(filepath.Join(dir, path), data, 0o600))
		require.NoError(r.t, os.Chmod(filepath.Join(dir, path), os.FileMode(*mode)))
	}
	switch {
	case volume.Secret != nil:
		require.Contains(r.t, r.secrets, volume.Secret.SecretName)
		for key, data := range r.secrets[volume.Secret.SecretName] {
			write(key, data, volume.Secret.DefaultMode)
		}
	case volume.Projected != nil:
		for _, source := range volume.Projected.Sources {
			for _, item := range source.Secret.Items {
				if data, ok := r.secrets[source.Secret.Name][item.Key]; ok {
					write(item.Path, data, volume.Projected.DefaultMode)
				} else {
					require.Equal(r.t, new(true), source.Secret.Optional, "%s lacks %s", source.Secret.Name, item.Key)
				}
			}
		}
	default:
		require.NotNil(r.t, volume.EmptyDir)
	}
	return dir
}
