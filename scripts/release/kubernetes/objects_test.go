package kubernetes

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"

	certmanager "github.com/cert-manager/cert-manager/pkg/apis/certmanager/v1"
	monitoring "github.com/prometheus-operator/prometheus-operator/pkg/apis/monitoring/v1"
	"github.com/stretchr/testify/require"
	apps "k8s.io/api/apps/v1"
	batch "k8s.io/api/batch/v1"
	core "k8s.io/api/core/v1"
	networking "k8s.io/api/networking/v1"
	policyv1 "k8s.io/api/policy/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer/json"
	"k8s.io/apimachinery/pkg/util/yaml"
	"k8s.io/pod-security-admission/api"
	"k8s.io/pod-security-admission/policy"
)

const root = "../../../"

func read(t *testing.T, path string) []byte {
	text, err := os.ReadFile(path)
	require.NoError(t, err)
	return text
}

// decode returns the objects in YAML documents. An unknown kind, or an unknown or repeated field, is an error.
func decode(text []byte) (objects []runtime.Object, err error) {
	scheme := runtime.NewScheme()
	kinds := runtime.NewSchemeBuilder(core.AddToScheme, apps.AddToScheme, batch.AddToScheme, policyv1.AddToScheme,
		networking.AddToScheme, monitoring.AddToScheme, certmanager.AddToScheme)
	if err := kinds.AddToScheme(scheme); err != nil {
		return nil, err
	}
	decoder := json.NewSerializerWithOptions(json.DefaultMetaFactory, scheme, scheme, json.SerializerOptions{Yaml: true, Strict: true})
	documents := yaml.NewYAMLReader(bufio.NewReader(bytes.NewReader(text)))
	for {
		document, err := documents.Read()
		if errors.Is(err, io.EOF) {
			return objects, nil
		}
		if err != nil {
			return nil, err
		}
		object, _, err := decoder.Decode(document, nil, nil)
		if err != nil {
			return nil, err
		}
		objects = append(objects, object)
	}
}

// checked decodes objects, and checks their pods with Kubernetes' own admission controller.
func checked(t *testing.T, text []byte) []runtime.Object {
	objects, err := decode(text)
	require.NoError(t, err)
	evaluator, err := policy.NewEvaluator(policy.DefaultChecks(), nil)
	require.NoError(t, err)
	restricted := api.LevelVersion{Level: api.LevelRestricted, Version: api.LatestVersion()}

	var pods []core.PodTemplateSpec
	for _, set := range all[*apps.StatefulSet](objects) {
		pods = append(pods, set.Spec.Template)
	}
	for _, job := range all[*batch.Job](objects) {
		pods = append(pods, job.Spec.Template)
	}
	for _, cron := range all[*batch.CronJob](objects) {
		pods = append(pods, cron.Spec.JobTemplate.Spec.Template)
	}
	require.NotEmpty(t, pods)
	for _, pod := range pods {
		verdict := policy.AggregateCheckResults(evaluator.EvaluatePod(restricted, &pod.ObjectMeta, &pod.Spec))
		require.True(t, verdict.Allowed, verdict.ForbiddenDetail())
	}
	return objects
}

// all returns the objects of one type.
func all[T runtime.Object](objects []runtime.Object) (found []T) {
	for _, object := range objects {
		if o, ok := object.(T); ok {
			found = append(found, o)
		}
	}
	return found
}

// one returns the only object of a type.
func one[T runtime.Object](t *testing.T, objects []runtime.Object) T {
	found := all[T](objects)
	require.Len(t, found, 1)
	return found[0]
}

func TestManifestsAreValidAndRestricted(t *testing.T) {
	paths, err := filepath.Glob(root + "docs/operations/deploy/kubernetes*.yml")
	require.NoError(t, err)
	require.NotEmpty(t, paths)
	for _, path := range paths {
		t.Run(filepath.Base(path), func(t *testing.T) { checked(t, read(t, path)) })
	}
}

func TestAMisspeltFieldIsFound(t *testing.T) {
	text := read(t, root+"docs/operations/deploy/kubernetes.yml")
	_, err := decode(bytes.Replace(text, []byte("readinessProbe"), []byte("readynessProbe"), 1))
	require.ErrorContains(t, err, "readynessProbe")
}
