package httpapi

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"maps"
	"math"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/client/definitions"
	"github.com/ferrymq/ferrymq/internal/admin/settings"
	"github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/internal/settingtable"
	"github.com/ferrymq/ferrymq/transport/api"
)

// object is an object of the OpenAPI description.
type object map[string]any

func spec(t testing.TB) object {
	d, err := description()
	require.NoError(t, err)
	return d
}

// at returns the object at a path, or nil. It follows references.
func (o object) at(path ...string) object {
	for _, name := range path {
		o, _ = o[name].(map[string]any)
		if ref, ok := o["$ref"].(string); ok {
			root, _ := description()
			o = object(root).at(strings.Split(ref, "/")[1:]...)
		}
	}
	return o
}

func (o object) list(name string) []any {
	all, _ := o[name].([]any)
	return all
}

func (o object) jsonSchema() object { return o.at("content", "application/json", "schema") }

func operationOf(t testing.TB, r *route) object {
	op := spec(t).at("paths", prefix+r.path, strings.ToLower(r.method))
	require.NotNil(t, op, "%s is not described", r.name)
	return op
}

func TestOpenAPIHasExactlyTheRoutes(t *testing.T) {
	described := map[string]string{}
	for path := range spec(t).at("paths") {
		item := spec(t).at("paths", path)
		for method := range item {
			if method != "parameters" {
				described[item.at(method)["operationId"].(string)] = strings.ToUpper(method) + " " + strings.TrimPrefix(path, "/v1")
				assert.NotNil(t, item.at(method, "responses", "default").jsonSchema(), "errors of %s %s", method, path)
			}
		}
		assert.ElementsMatch(t, regexp.MustCompile(`\{\w+}`).FindAllString(path, -1),
			slices.Collect(maps.Keys(parametersIn(item, "path", "{%s}"))), path)
	}
	assert.Equal(t, Routes(), described)
	assert.Len(t, described, len(routes), "two routes have one name")
}

// parametersIn returns the schemas of the parameters in one part of a request, by their formatted names.
func parametersIn(op object, part, format string) object {
	all := object{}
	for _, p := range op.list("parameters") {
		if p := p.(map[string]any); p["in"] == part {
			all[fmt.Sprintf(format, p["name"])] = p["schema"]
		}
	}
	return all
}

func TestOpenAPIHasTheParametersAndFieldsOfEachRoute(t *testing.T) {
	for _, r := range routes {
		t.Run(r.name, func(t *testing.T) {
			op := operationOf(t, r)
			checkFields(t, r.params, object{"properties": map[string]any(parametersIn(op, "query", "%s"))})
			checkFields(t, r.body.fields, op.at("requestBody").jsonSchema())
			message := op.at("requestBody", "content", "*/*") != nil
			assert.Equal(t, r.body.raw, message || op.at("requestBody", "content", "application/yaml") != nil)
			assert.Equal(t, message, parametersIn(op, "header", "%s")[idempotencyKey] != nil)
		})
	}
}

func checkFields(t *testing.T, all fields, schema object) {
	var names []string
	var needed []any
	for _, f := range all {
		names = append(names, f.name)
		if f.required {
			needed = append(needed, f.name)
		}
	}
	require.ElementsMatch(t, names, slices.Collect(maps.Keys(schema.at("properties"))))
	assert.ElementsMatch(t, needed, schema.list("required"))
	for _, f := range all {
		checkField(t, f, schema.at("properties", f.name))
	}
}

// checkField compares a field with its schema, and tries the values at its bounds.
func checkField(t *testing.T, f *field, schema object) {
	types := map[kind]string{textKind: "string", numberKind: "integer", booleanKind: "boolean", bodyKind: "string",
		base64Kind: "string", headerKind: "object|array", listKind: "array"}
	require.Regexp(t, types[f.kind], schema["type"], f.name)
	accepts := func(v any) bool {
		_, err := f.parse(fmt.Sprint(v))
		return err == nil
	}
	switch words := schema.list("enum"); {
	case f == actionName:
		assert.ElementsMatch(t, slices.Collect(maps.Keys(actions)), words)
	case words != nil:
		_, err := f.parse("")
		assert.ErrorContains(t, err, "none of "+strings.ReplaceAll(strings.Trim(fmt.Sprint(words), "[]"), " ", ", "))
	case f.kind == textKind:
		assert.EqualValues(t, f.max, schema["maxLength"], f.name)
	case f.kind == listKind:
		assert.EqualValues(t, f.max, schema["maxItems"], f.name)
		checkFields(t, f.items, schema.at("items"))
	case f.kind == numberKind:
		least := schema["minimum"].(int)
		most, bounded := schema["maximum"].(int)
		if !bounded {
			most = math.MaxInt
		}
		assert.Equal(t, []bool{false, true, true, false},
			[]bool{accepts(least - 1), accepts(least), accepts(most), accepts(uint(most) + 1)}, "bounds of %s", f.name)
	}
}

// The tests with a node compare real answers with the schemas. This one covers the fields that those lack.
func TestOpenAPIHasEveryFieldOfTheAnswers(t *testing.T) {
	for name, v := range map[string]any{
		"Failure": failure{}, "Outcome": outcome{}, "QueueList": queueList{}, "TopicList": topicList{},
		"BatchResults": results[result]{}, "SettleResults": results[failure]{}, "CommitResults": results[receipt]{},
		"Taken": view.Taken{}, "Browsed": view.Browsed{}, "Trace": view.Trace{}, "Explanation": view.Explanation{}, "Purged": purged{}, "Redrive": redriven{},
		"ScheduleList": scheduleList{}, "ExchangeList": exchangeList{}, "BindingList": bindingList{}, "Routed": routed{}, "Identity": view.Identity{},
		"Applied": definitions.Result{}, "ApplyFailure": applyFailure{},
		"HistoryList": historyList{}, "KeepFailure": keepFailure{}, "Replay": view.Replay{}, "ReplayCount": view.ReplayCount{},
	} {
		checkType(t, name, spec(t).at("components", "schemas", name), reflect.TypeOf(v))
	}
}

// neverSent are the fields of package view that only stale reads, consumers and searches of queues fill, as
// are all lists of view.Held.
var neverSent = []string{"unapplied_entries", "request", "deadline", "searched"}

func checkType(t *testing.T, place string, schema object, of reflect.Type) {
	require.NotNil(t, schema, "%s is not described", place)
	want := "integer"
	switch kind := of.Kind(); {
	case kind == reflect.Pointer:
		checkType(t, place, schema, of.Elem())
		return
	case of == reflect.TypeFor[view.Arguments]():
		want = "object"
	case kind == reflect.String, of == reflect.TypeFor[time.Time](), of == reflect.TypeFor[api.Overflow](), of == reflect.TypeFor[[]byte]():
		want = "string"
	case kind == reflect.Bool:
		want = "boolean"
	case kind == reflect.Slice:
		want = "array"
		checkType(t, place+"[]", schema.at("items"), of.Elem())
	case kind == reflect.Map:
		want = "object"
		checkType(t, place+"{}", schema.at("additionalProperties"), of.Elem())
	case kind == reflect.Struct:
		want = "object"
		var names []string
		for _, f := range reflect.VisibleFields(of) {
			if name, _, _ := strings.Cut(f.Tag.Get("json"), ","); name != "" && name != "-" && !slices.Contains(neverSent, name) && f.Type != reflect.TypeFor[[]view.Held]() {
				names = append(names, name)
				checkType(t, place+"."+name, schema.at("properties", name), f.Type)
			}
		}
		if of == reflect.TypeFor[view.Queue]() {
			for name, v := range fullQueue(t) {
				if !slices.Contains(names, name) {
					names = append(names, name)
					checkValue(t, place+"."+name, schema.at("properties", name), v)
				}
			}
		}
		assert.ElementsMatch(t, names, slices.Collect(maps.Keys(schema.at("properties"))), place)
	}
	assert.Equal(t, want, schema["type"], place)
}

// fullQueue returns the JSON of a queue that has every setting. They are no fields of view.Queue.
func fullQueue(t *testing.T) (members map[string]any) {
	q := settings.Queue{Owned: true}
	for _, s := range settings.All {
		if s.IsOption() {
			s.Set(&q, map[settingtable.Kind]any{settingtable.Switch: true, settingtable.Count: 1, settingtable.Size: 1,
				settingtable.Duration: time.Second, settingtable.Name: "x", settingtable.Text: "x"}[s.Kind])
		}
	}
	q.DispatchQuota = client.PerMinute(1)
	text, err := json.Marshal(view.QueueOf(client.QueueInfo{Rules: q.Rules(), OwnerDetached: true, Dormant: true}))
	require.NoError(t, err)
	require.NoError(t, json.Unmarshal(text, &members))
	return members
}

// checkValue compares decoded JSON with a schema. Unlike JSON Schema, it accepts no field that is not described.
func checkValue(t testing.TB, place string, schema object, v any) {
	t.Helper()
	require.NotNil(t, schema, "%s is not described", place)
	got := "null"
	switch v := v.(type) {
	case bool:
		got = "boolean"
	case float64:
		got = "integer"
		require.Equal(t, math.Trunc(v), v, place)
	case string:
		got = "string"
		checkString(t, place, schema, v)
	case []any:
		got = "array"
		for i, item := range v {
			checkValue(t, place+"."+strconv.Itoa(i), schema.at("items"), item)
		}
	case map[string]any:
		got = "object"
		for _, name := range schema.list("required") {
			require.Contains(t, v, name, place)
		}
		for name, member := range v {
			switch {
			case schema.at("properties") != nil:
				checkValue(t, place+"."+name, schema.at("properties", name), member)
			case schema["additionalProperties"] != true:
				checkValue(t, place+"."+name, schema.at("additionalProperties"), member)
			}
		}
	}
	require.Equal(t, schema["type"], got, place)
}

func checkString(t testing.TB, place string, schema object, s string) {
	var err error
	switch schema["format"] {
	case "date-time":
		_, err = time.Parse(time.RFC3339, s)
	case "byte":
		_, err = base64.StdEncoding.DecodeString(s)
	}
	require.NoError(t, err, place)
	if words := schema.list("enum"); words != nil {
		require.Contains(t, words, s, place)
	}
}
