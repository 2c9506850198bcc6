package monitoring

import (
	"flag"
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"text/template"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"
)

var update = flag.Bool("update", false, "write the tables of alerts into monitoring.md")

// Each alert has a remedy in its rule, and a test. monitoring.md lists exactly these alerts.
func TestAlertsAreDescribed(t *testing.T) {
	names := func(file, pattern string) (all []string) {
		text, err := os.ReadFile(file)
		require.NoError(t, err)
		seen := map[string]bool{}
		for _, m := range regexp.MustCompile(pattern).FindAllSubmatch(text, -1) {
			if name := string(m[1]); !seen[name] {
				seen[name] = true
				all = append(all, name)
			}
		}
		require.NotEmpty(t, all)
		return all
	}
	alerts := names("ferry.rules.yml", `- alert: (\w+)`)
	assert.ElementsMatch(t, alerts, names("../monitoring.md", "[|,] `(Ferry\\w+)`"))
	assert.ElementsMatch(t, alerts, names("rules.test.yml", `alertname: (\w+)`))

	rules, err := os.ReadFile("ferry.rules.yml")
	require.NoError(t, err)
	for _, rule := range strings.Split(string(rules), "- alert: ")[1:] {
		assert.Regexp(t, `(?m)^ +description: ".+"$`, rule)
	}
	for _, link := range names("ferry.rules.yml", `docs/([\w/-]+\.md[#\w-]*)`) {
		page, anchor, _ := strings.Cut(link, "#")
		headings := strings.Join(names("../../"+page, `(?m)^#+ (.+)`), "\n")
		if anchor != "" {
			assert.Regexp(t, `(?im)^`+strings.ReplaceAll(anchor, "-", `\W+`)+`$`, headings, link)
		}
	}
}

// monitoring.md has one table for each group of rules.
func TestPageListsTheAlerts(t *testing.T) {
	const path, end = "../monitoring.md", "\n<!-- End -->\n"
	rules, err := os.ReadFile("ferry.rules.yml")
	require.NoError(t, err)
	var file struct {
		Groups []struct {
			Name  string
			Rules []alertRule
		}
	}
	require.NoError(t, yaml.Unmarshal(rules, &file))
	require.NotEmpty(t, file.Groups)
	page, err := os.ReadFile(path)
	require.NoError(t, err)

	want := string(page)
	for _, group := range file.Groups {
		begin := "<!-- Generated from " + group.Name + " by TestPageListsTheAlerts -update -->\n"
		before, rest, _ := strings.Cut(want, begin)
		_, after, found := strings.Cut(rest, end)
		require.True(t, found, "the page lacks the comments around the table of %s", group.Name)
		want = before + begin + alertTable(t, group.Rules) + end + after
	}
	if *update {
		require.NoError(t, os.WriteFile(path, []byte(want), 0o644))
		return
	}
	assert.True(t, want == string(page), "the tables differ from the rules; run: go test ./docs/operations/monitoring -run TestPageListsTheAlerts -update")
}

type alertRule struct {
	Alert       string // empty in a recording rule
	Labels      struct{ Severity string }
	Annotations struct{ Summary, Description string }
}

// alertTable returns the rules in Markdown. Consecutive rules with the same name and description share a row.
func alertTable(t *testing.T, rules []alertRule) string {
	var rows []alertRule
	for _, r := range rules {
		switch last := len(rows) - 1; {
		case r.Alert == "":
		case last >= 0 && rows[last].Alert == r.Alert && rows[last].Annotations.Description == r.Annotations.Description:
			rows[last].Labels.Severity += ", then " + r.Labels.Severity
		default:
			rows = append(rows, r)
		}
	}
	link := regexp.MustCompile(`docs/(\w+/([\w-]+)\.md[#\w-]*)`)
	var table strings.Builder
	table.WriteString("\n| alert | severity | summary | see |\n| --- | --- | --- | --- |\n")
	for _, r := range rows {
		see := ""
		if m := link.FindStringSubmatch(r.Annotations.Description); m != nil {
			see = fmt.Sprintf(" [%s](../%s)", m[2], m[1])
		}
		fmt.Fprintf(&table, "| `%s` | %s | %s |%s |\n", r.Alert, r.Labels.Severity, withPlaceholders(t, r.Annotations.Summary), see)
	}
	return table.String()
}

// withPlaceholders expands a template of Prometheus, with words in capitals for its labels and its value.
func withPlaceholders(t *testing.T, text string) string {
	labels := map[string]string{}
	for _, m := range regexp.MustCompile(`\$labels\.(\w+)`).FindAllStringSubmatch(text, -1) {
		labels[m[1]] = strings.ToUpper(m[1])
	}
	labels["job"], labels["instance"], labels["group"] = "CLUSTER", "NODE", "N"
	parsed, err := template.New("").Funcs(template.FuncMap{
		"humanizeDuration":   func(string) string { return "TIME" },
		"humanizePercentage": func(string) string { return "N %" },
	}).Parse(`{{ $labels := . }}{{ $value := "N" }}` + text)
	require.NoError(t, err)
	var expanded strings.Builder
	require.NoError(t, parsed.Execute(&expanded, labels))
	return expanded.String()
}
