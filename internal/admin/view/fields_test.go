package view

import (
	"bytes"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

var update = flag.Bool("update", false, "write testdata/fields.txt")

// Programs rely on the names and types of the fields, and on which are left out when they are empty.
// After a field is added, -update adds it to testdata/fields.txt.
func TestFieldsStay(t *testing.T) {
	var got bytes.Buffer
	for _, v := range []any{
		Answer{}, Applied{}, Backup{}, Browsed{}, Cluster{}, Connection{}, Console{}, Consumer{}, Delivery{}, Design{},
		Explanation{}, Failed{}, Issued{}, LayoutChange{}, Queue{}, Secure{}, Shard{}, Taken{}, Topic{}, Trace{}, User{}, Work{},
		Binding{}, Exchange{}, Routed{}, Schedule{}, Identity{}, Top{}, DeadLetters{},
	} {
		for _, full := range []bool{false, true} {
			value := reflect.New(reflect.TypeOf(v)).Elem()
			fill(value, full)
			text, err := json.Marshal(value.Interface())
			require.NoError(t, err)
			fmt.Fprintf(&got, "%s %s\n", value.Type().Name(), text)
		}
	}
	if *update {
		require.NoError(t, os.WriteFile("testdata/fields.txt", got.Bytes(), 0o644))
	}
	want, err := os.ReadFile("testdata/fields.txt")
	require.NoError(t, err)
	require.Equal(t, strings.Split(string(want), "\n"), strings.Split(got.String(), "\n"))
}

// fill gives every list and pointer one element. With full, no other value stays empty either.
func fill(v reflect.Value, full bool) {
	switch kind := v.Kind(); {
	case v.Type() == reflect.TypeFor[time.Time]():
		if full {
			v.Set(reflect.ValueOf(time.Unix(1, 0).UTC()))
		}
	case v.Type() == reflect.TypeFor[Queue]():
		q := v.Addr().Interface().(*Queue)
		for _, part := range []any{&q.queueCounts, &q.info.Settings, &q.info.Rules, &q.queueDetails} {
			fill(reflect.ValueOf(part).Elem(), full)
		}
		if full {
			q.info.OwnerDetached, q.info.Dormant, q.info.Rules.DispatchQuota.Seconds = true, true, 60
		}
	case kind == reflect.Struct:
		for i := range v.NumField() {
			fill(v.Field(i), full)
		}
	case kind == reflect.Pointer && (full || v.Type().Elem().Kind() == reflect.Struct):
		v.Set(reflect.New(v.Type().Elem()))
		fill(v.Elem(), full)
	case kind == reflect.Slice && (full || v.Type().Elem().Kind() == reflect.Struct):
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		fill(v.Index(0), full)
	case !full:
	case kind == reflect.Map:
		key, element := reflect.New(v.Type().Key()).Elem(), reflect.New(v.Type().Elem()).Elem()
		fill(key, full)
		fill(element, full)
		v.Set(reflect.MakeMap(v.Type()))
		v.SetMapIndex(key, element)
	case kind == reflect.String:
		v.SetString("x")
	case kind == reflect.Bool:
		v.SetBool(true)
	case v.CanFloat():
		v.SetFloat(0.5)
	case v.CanInt():
		v.SetInt(-1)
	case v.CanUint():
		v.SetUint(1)
	}
}
