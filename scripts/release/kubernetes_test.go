package release

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	core "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/yaml"
	"k8s.io/pod-security-admission/api"
	"k8s.io/pod-security-admission/policy"
)

// The checks are those of Kubernetes' own admission controller.
func TestPodsPassTheRestrictedLevel(t *testing.T) {
	evaluator, err := policy.NewEvaluator(policy.DefaultChecks(), nil)
	require.NoError(t, err)
	restricted := api.LevelVersion{Level: api.LevelRestricted, Version: api.LatestVersion()}

	paths, err := filepath.Glob("../../docs/operations/deploy/kubernetes*.yml")
	require.NoError(t, err)
	require.NotEmpty(t, paths)
	for _, path := range paths {
		t.Run(filepath.Base(path), func(t *testing.T) {
			pods := podsOf(t, path)
			require.NotEmpty(t, pods)
			for _, pod := range pods {
				verdict := policy.AggregateCheckResults(evaluator.EvaluatePod(restricted, &pod.ObjectMeta, &pod.Spec))
				require.True(t, verdict.Allowed, verdict.ForbiddenDetail())
			}
		})
	}
}

// podsOf returns the templates of pods in the documents of a file.
func podsOf(t *testing.T, path string) (pods []*core.PodTemplateSpec) {
	file, err := os.Open(path)
	require.NoError(t, err)
	defer file.Close()
	for decoder := yaml.NewYAMLToJSONDecoder(file); ; {
		var object struct {
			Spec struct{ Template *core.PodTemplateSpec }
		}
		err := decoder.Decode(&object)
		if errors.Is(err, io.EOF) {
			return pods
		}
		require.NoError(t, err)
		if object.Spec.Template != nil {
			pods = append(pods, object.Spec.Template)
		}
	}
}
