package kubernetes

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	monitoring "github.com/prometheus-operator/prometheus-operator/pkg/apis/monitoring/v1"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	apps "k8s.io/api/apps/v1"
	batch "k8s.io/api/batch/v1"
	core "k8s.io/api/core/v1"
	networking "k8s.io/api/networking/v1"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/yaml"
)

const chart = root + "charts/ferrymq"

// helm runs a command of Helm that needs no cluster.
func helm(t *testing.T, args ...string) ([]byte, error) {
	require.NotEmpty(t, os.Getenv("HELM"), "run make test-chart")
	var problems bytes.Buffer
	cmd := exec.CommandContext(t.Context(), os.Getenv("HELM"), append(args, "--namespace", "shop", "--kube-version", "1.36.0")...)
	cmd.Env = append(os.Environ(), "KUBECONFIG="+os.DevNull)
	cmd.Stderr = &problems
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("%w: %s%s", err, out, &problems)
	}
	return out, nil
}

func render(t *testing.T, flags ...string) []runtime.Object {
	out, err := helm(t, append([]string{"template", "mq", chart}, flags...)...)
	require.NoError(t, err)
	return checked(t, out)
}

func valuesFile(t *testing.T, text string) string {
	path := filepath.Join(t.TempDir(), "values.yaml")
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	return "--values=" + path
}

func TestDocumentedValuesAreValidAndRestricted(t *testing.T) {
	page := string(read(t, root+"docs/operations/kubernetes.md")) + string(read(t, chart+"/README.md"))
	sets := [][]string{nil, {"--set-file=definitions=" + root + "scripts/container/definitions.json"}}
	for _, m := range regexp.MustCompile("(?s)```yaml\n(.*?)```").FindAllStringSubmatch(page, -1) {
		sets = append(sets, []string{valuesFile(t, m[1])})
	}
	for _, m := range regexp.MustCompile(`(?m)^helm install mq charts/ferrymq (.+)`).FindAllStringSubmatch(page, -1) {
		sets = append(sets, strings.Fields(m[1]))
	}
	require.Greater(t, len(sets), 10)
	sets = append(sets, []string{"--values=testdata/other-values.yaml"})
	for i, flags := range sets {
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			_, err := helm(t, append([]string{"lint", "--strict", chart}, flags...)...)
			require.NoError(t, err)
			render(t, flags...)
		})
	}
}

func TestWrongValuesAreRefused(t *testing.T) {
	for values, want := range map[string]string{
		"replicaCount=5":     "replicaCount",
		"replicas=0":         "replicas",
		"replicas=2":         "replicas",
		"replicas=10":        "replicas",
		"tls.enabled=true":   "enabled",
		"auth.username=helm": "username",

		"ingress.enabled=true":         "ingress.host",
		"service.nodePorts.amqp=30672": "service.type",
		"backup.schedule=@daily":       "backup.existingClaim",
		"backup.keep=0":                "keep",

		"auth.password=a,auth.existingSecret=b":     "only one",
		"tls.existingSecret=a,tls.issuerRef.name=b": "only one",
		"definitions=a,existingDefinitionsSecret=b": "only one",
	} {
		_, err := helm(t, "template", "mq", chart, "--set", values)
		assert.ErrorContains(t, err, want, values)
	}
}

func TestScalingPasswordsAndDefinitionsRestartNoPod(t *testing.T) {
	before := one[*apps.StatefulSet](t, render(t))
	after := one[*apps.StatefulSet](t, render(t, "--set=replicas=9,auth.password=new,definitions=queues:,metrics.serviceMonitor.enabled=true"))
	assert.Equal(t, before.Spec.Template, after.Spec.Template)
}

func TestServicesSelectNodesAndNoJob(t *testing.T) {
	objects := render(t, "--values=testdata/other-values.yaml")
	for _, service := range all[*core.Service](objects) {
		selector := labels.SelectorFromSet(service.Spec.Selector)
		assert.True(t, selector.Matches(labels.Set(one[*apps.StatefulSet](t, objects).Spec.Template.Labels)))
		for _, job := range all[*batch.Job](objects) {
			assert.False(t, selector.Matches(labels.Set(job.Spec.Template.Labels)), job.Name)
		}
	}
}

// helm upgrade --reuse-values does not add the defaults of new values.
func TestValuesOfTheFirstChartKeepSelectorImageAndAffinity(t *testing.T) {
	set := one[*apps.StatefulSet](t, render(t, "--set=backup=null,oidc=null,ingress=null,service.nodePorts=null,nameOverride=null,global.imageRegistry=other"))
	selector := &meta.LabelSelector{MatchLabels: map[string]string{
		"app.kubernetes.io/name": "ferrymq", "app.kubernetes.io/instance": "mq", "app.kubernetes.io/component": "node",
	}}
	assert.Equal(t, selector, set.Spec.Selector)
	assert.Equal(t, "ferrymq:local", set.Spec.Template.Spec.Containers[0].Image)
	assert.Equal(t, []core.PodAffinityTerm{{TopologyKey: core.LabelHostname, LabelSelector: selector}},
		set.Spec.Template.Spec.Affinity.PodAntiAffinity.RequiredDuringSchedulingIgnoredDuringExecution)
}

func TestSpreadingIsPreferredBesideAGivenAffinity(t *testing.T) {
	set := one[*apps.StatefulSet](t, render(t, "--values=testdata/other-values.yaml", valuesFile(t,
		"affinity: {podAntiAffinity: {preferredDuringSchedulingIgnoredDuringExecution: [{weight: 1, podAffinityTerm: {topologyKey: rack}}]}}")))
	affinity := set.Spec.Template.Spec.Affinity
	assert.NotNil(t, affinity.NodeAffinity)
	assert.Equal(t, &core.PodAntiAffinity{PreferredDuringSchedulingIgnoredDuringExecution: []core.WeightedPodAffinityTerm{
		{Weight: 1, PodAffinityTerm: core.PodAffinityTerm{TopologyKey: "rack"}},
		{Weight: 100, PodAffinityTerm: core.PodAffinityTerm{TopologyKey: core.LabelHostname, LabelSelector: set.Spec.Selector}},
	}}, affinity.PodAntiAffinity)
}

func TestAliasesWithNamesSelectTheirOwnPods(t *testing.T) {
	parent := t.TempDir()
	require.NoError(t, os.CopyFS(parent+"/charts/ferrymq", os.DirFS(chart)))
	require.NoError(t, os.WriteFile(parent+"/Chart.yaml", []byte(`{apiVersion: v2, name: shop, version: 1.0.0, dependencies: [
  {name: ferrymq, version: ">0.0.0-0", alias: events}, {name: ferrymq, version: ">0.0.0-0", alias: tasks}]}`), 0o600))
	out, err := helm(t, "template", "shop", parent, "--set=events.nameOverride=events")
	require.NoError(t, err)
	objects := checked(t, out)
	var names []string
	for _, set := range all[*apps.StatefulSet](objects) {
		names = append(names, set.Name)
		for _, service := range all[*core.Service](objects) {
			selects := labels.SelectorFromSet(service.Spec.Selector).Matches(labels.Set(set.Spec.Template.Labels))
			assert.Equal(t, strings.HasPrefix(service.Name, set.Name), selects, service.Name)
		}
	}
	assert.ElementsMatch(t, []string{"shop-events", "shop-ferrymq"}, names)
}

// A null in the values of a parent chart does not remove a default, and the parent chooses the form of its globals.
func TestAParentChartSetsOpenShiftAndOnePullSecret(t *testing.T) {
	parent := t.TempDir()
	require.NoError(t, os.CopyFS(parent+"/charts/ferrymq", os.DirFS(chart)))
	require.NoError(t, os.WriteFile(parent+"/Chart.yaml", []byte(`{apiVersion: v2, name: shop, version: 1.0.0, dependencies: [{name: ferrymq, version: ">0.0.0-0"}]}`), 0o600))
	require.NoError(t, os.WriteFile(parent+"/values.yaml", []byte("ferrymq: {openshift: true}\nglobal: {imagePullSecrets: registry}"), 0o600))
	out, err := helm(t, "template", "shop", parent)
	require.NoError(t, err)
	assert.Empty(t, regexp.MustCompile(`(runAsUser|runAsGroup|fsGroup):`).FindAllString(string(out), -1))
	pod := one[*apps.StatefulSet](t, checked(t, out)).Spec.Template.Spec
	assert.Equal(t, []core.LocalObjectReference{{Name: "registry"}}, pod.ImagePullSecrets)
}

func TestExtraVolumesObjectsAndPullSecretsAreAdded(t *testing.T) {
	objects := render(t, "--values=testdata/other-values.yaml")
	pod := one[*apps.StatefulSet](t, objects).Spec.Template.Spec
	assert.Equal(t, "scratch", pod.Volumes[len(pod.Volumes)-1].Name)
	assert.Contains(t, pod.Containers[0].VolumeMounts, core.VolumeMount{Name: "scratch", MountPath: "/scratch"})
	assert.Equal(t, []core.LocalObjectReference{{Name: "registry"}, {Name: "text"}, {Name: "map"}}, pod.ImagePullSecrets)
	for _, job := range all[*batch.Job](objects) {
		assert.Equal(t, pod.ImagePullSecrets, job.Spec.Template.Spec.ImagePullSecrets)
	}
	accounts := all[*core.ServiceAccount](objects)
	require.Len(t, accounts, 2)
	assert.Equal(t, []string{"mq-map", "mq-text"}, []string{accounts[0].Name, accounts[1].Name})
}

func TestIngressAndNodePortsLeadToTheService(t *testing.T) {
	objects := render(t, "--set=ingress.enabled=true,ingress.host=mq.example.com,ingress.tlsSecret=web,service.type=NodePort,service.nodePorts.amqp=30672")
	service, ingress := all[*core.Service](objects)[0], one[*networking.Ingress](t, objects).Spec
	assert.EqualValues(t, 30672, service.Spec.Ports[0].NodePort)
	assert.Zero(t, service.Spec.Ports[1].NodePort)
	assert.Equal(t, []networking.IngressTLS{{Hosts: []string{"mq.example.com"}, SecretName: "web"}}, ingress.TLS)
	assert.Equal(t, &networking.IngressServiceBackend{Name: service.Name, Port: networking.ServiceBackendPort{Name: service.Spec.Ports[1].Name}},
		ingress.Rules[0].HTTP.Paths[0].Backend.Service)
}

const twoIssuers = `
auth: {tokensWithoutTLS: true}
oidc:
  consoleURL: https://mq.example.com
  issuers:
    - {issuer: "https://a", audience: "1", users: ["ops:groups=cn=a,dc=b"], nameClaim: email, ca: "a\nb\n",
       clientID: mq, existingClientSecret: mine, scopes: [openid, groups]}
    - {issuer: "https://b", audience: mq, users: ["shop:sub=a:b"], keys: '{"keys": []}'}
`

func TestIssuersAndTheirFilesReachTheNodes(t *testing.T) {
	objects := render(t, valuesFile(t, twoIssuers))
	files, pod := one[*core.ConfigMap](t, objects), one[*apps.StatefulSet](t, objects).Spec.Template
	assert.YAMLEq(t, `
console-url: https://mq.example.com
oidc-issuers:
  - {issuer: "https://a", audience: "1", user: ["ops:groups=cn=a,dc=b"], name-claim: email, ca: /oidc/ca-0,
     client-id: mq, client-secret-file: /oidc/client-secret, scopes: [openid, groups]}
  - {issuer: "https://b", audience: mq, user: ["shop:sub=a:b"], keys: /oidc/keys-1}
`, files.Data["ferry.yaml"])
	assert.Equal(t, []string{"a\nb\n", `{"keys": []}`}, []string{files.Data["ca-0"], files.Data["keys-1"]})

	volume, node := pod.Spec.Volumes[len(pod.Spec.Volumes)-1], pod.Spec.Containers[0]
	assert.Contains(t, node.Args, "--config=/oidc/ferry.yaml")
	assert.Contains(t, node.VolumeMounts, core.VolumeMount{Name: volume.Name, MountPath: "/oidc", ReadOnly: true})
	assert.Equal(t, files.Name, volume.Projected.Sources[0].ConfigMap.Name)
	assert.Equal(t, "mine", volume.Projected.Sources[1].Secret.Name)

	changed := render(t, valuesFile(t, twoIssuers), "--set=oidc.issuers[1].audience=other")
	assert.NotEqual(t, pod, one[*apps.StatefulSet](t, changed).Spec.Template, "a change restarts the nodes")
}

func TestWrongIssuersAreRefused(t *testing.T) {
	for _, c := range []struct{ values, want string }{
		{"oidc.consoleURL=", "needs oidc.consoleURL"},
		{"oidc.issuers[1].clientID=b", "never contacted"},
		{"oidc.issuers[2].issuer=https://c,oidc.issuers[2].audience=c,oidc.issuers[2].users={c:sub=c},oidc.issuers[2].clientID=c", "only one"},
		{"oidc.issuers[1].existingClientSecret=b", "clientID"},
		{"oidc.issuers[1].audience=", "audience"},
		{"oidc.issuers[1].users[0]=admin:sub=a", "users"},
		{"auth.tokensWithoutTLS=false", "needs tls"},
		{"extraArgs[0]=--config=/mine", "configuration file"},
		{"extraEnv[0].name=FERRY_CONFIG", "configuration file"},
	} {
		_, err := helm(t, "template", "mq", chart, valuesFile(t, twoIssuers), "--set", c.values)
		assert.ErrorContains(t, err, c.want, c.values)
	}
}

func TestARestoreMakesNoBackupsAndIsNoUpgrade(t *testing.T) {
	const values = "--set=backup.existingClaim=backups,backup.schedule=@daily,backup.restore={file}"
	assert.Empty(t, all[*batch.CronJob](render(t, values)))
	_, err := helm(t, "template", "mq", chart, values, "--is-upgrade")
	assert.ErrorContains(t, err, "upgrade without it")
}

func TestPrometheusGetsEachNodeOnceAndAllRules(t *testing.T) {
	objects := render(t, "--values=testdata/other-values.yaml")
	monitor := one[*monitoring.ServiceMonitor](t, objects)
	selector, err := meta.LabelSelectorAsSelector(&monitor.Spec.Selector)
	require.NoError(t, err)
	service := one[*core.Service](t, slices.DeleteFunc(slices.Clone(objects), func(o runtime.Object) bool {
		return !selector.Matches(labels.Set(o.(meta.Object).GetLabels()))
	}))
	assert.True(t, service.Spec.PublishNotReadyAddresses)
	assert.True(t, slices.ContainsFunc(service.Spec.Ports, func(p core.ServicePort) bool { return p.Name == monitor.Spec.Endpoints[0].Port }))

	var rules monitoring.PrometheusRuleSpec
	require.NoError(t, yaml.UnmarshalStrict(read(t, root+"docs/operations/monitoring/ferry.rules.yml"), &rules))
	assert.Equal(t, rules, one[*monitoring.PrometheusRule](t, objects).Spec)
	assert.JSONEq(t, string(read(t, root+"docs/operations/monitoring/ferry.dashboard.json")),
		one[*core.ConfigMap](t, objects).Data["ferry.dashboard.json"])
}

func TestTheChartHasTheVersionOfTheProgram(t *testing.T) {
	m := regexp.MustCompile(`var Version = "(.+)"`).FindSubmatch(read(t, root+"cmd/ferry/internal/cli/version.go"))
	require.NotNil(t, m)
	assert.Contains(t, string(read(t, chart+"/Chart.yaml")), fmt.Sprintf("\nversion: %s\nappVersion: %[1]s\n", m[1]))
}
