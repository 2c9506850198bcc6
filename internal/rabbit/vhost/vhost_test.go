package vhost

import (
	"crypto/sha256"
	"fmt"
	"strings"
	"testing"

	"github.com/ferrymq/ferrymq/transport/api"
)

// In stem, a "--" at the end stands for the hash.
var mappings = []struct {
	vhost          Name
	original, stem string
}{
	{"/", "", ""},
	{"shop", "", ""},
	{"/", "orders.eu-1", "orders.eu-1"},
	{"/", "or\r\nders\n", "orders"},
	{"/", "vhost", "vhost"},
	{"shop", "orders", "vhost.shop.orders"},
	{"shop", "amq.topic", "vhost.shop.amq.topic"},
	{"shop", "vhost.a.b", "vhost.shop.vhost.a.b"},
	{"/", strings.Repeat("a", 196), strings.Repeat("a", 196)},
	{"/", strings.Repeat("a", 197), strings.Repeat("a", 178) + "--"},
	{"shop", strings.Repeat("a", 200), "vhost.shop." + strings.Repeat("a", 167) + "--"},
	{"/", "celery@a.pidbox", "celery_a.pidbox--"},
	{"/", "$reply", "_reply--"},
	{"/", "é", "__--"},
	{"/", ".a..b.", "_a._b_--"},
	{"shop", ".a", "vhost.shop._a--"},
	{"/", "x.dlq", "x.dlq--"},
	{"shop", "dlq", "vhost.shop.dlq--"},
	{"/", "vhost.shop.orders", "vhost_shop.orders--"},
	{"/", "a--0123456789abcdef", "a--0123456789abcdef--"},
	{"/", "a--0123456789abcdeg", "a--0123456789abcdeg"},
}

func TestNamesMapToFixedNativeNames(t *testing.T) {
	for _, m := range mappings {
		want := m.stem
		if strings.HasSuffix(want, "--") {
			sum := sha256.Sum256([]byte(string(m.vhost) + "\x00" + m.original))
			want += fmt.Sprintf("%x", sum[:8])
		}
		if got := m.vhost.Map(m.original); got != want {
			t.Errorf("%q in %s maps to %q, want %q", m.original, m.vhost, got, want)
		}
	}
}

func TestAVhostIsAShortText(t *testing.T) {
	for name, valid := range map[string]bool{
		"/": true, "shop_1-A": true, "/shop": true, "a.b": true, strings.Repeat("a", 255): true,
		"": false, "a\nb": false, "\xff": false, strings.Repeat("a", 256): false,
	} {
		if _, err := Parse(name); (err == nil) != valid {
			t.Errorf("Parse(%q) = %v", name, err)
		}
	}
}

func TestAVhostThatIsNoWordHasAFixedPrefixThatGivesItsNameBack(t *testing.T) {
	for v, stem := range map[Name]string{"/shop": "_2Fshop", "rabbit/hole": "rabbit_2Fhole", "a.b_c": "a_2Eb_5Fc", "é%": "_C3_A9_25"} {
		sum := sha256.Sum256([]byte(v))
		native := fmt.Sprintf("vhost.%s--%x.orders", stem, sum[:8])
		if got := v.Map("orders"); got != native || Title(native, "") != "orders in vhost "+string(v) {
			t.Errorf("orders in %s is %s, shown as %s", v, got, Title(native, ""))
		}
	}
	const word = "_2Fshop--0123456789abcdef"
	if got := Of("vhost." + word + ".orders"); got != word {
		t.Errorf("a word with another hash stands for %s", got)
	}
}

func TestALabelCannotGiveAQueueAnotherName(t *testing.T) {
	if got := Original("vhost.shop.orders", map[string]string{NameLabel: "payments"}); got != "orders" {
		t.Errorf("the original name is %q", got)
	}
}

func FuzzAMappedNameIsValidAndStaysInItsVhost(f *testing.F) {
	for _, m := range mappings {
		f.Add(string(m.vhost), m.original)
		f.Add("/shop", m.original)
		f.Add(strings.Repeat("a/", 100), m.original)
	}
	f.Fuzz(func(t *testing.T, name, original string) {
		v, err := Parse(name)
		if original = Clean(original); err != nil || original == "" {
			return
		}
		native := v.Map(original)
		for word := range strings.SplitSeq(native, ".") {
			if word == "" || strings.ContainsFunc(word, func(r rune) bool { return r > 127 || !api.NameByte(byte(r)) }) {
				t.Fatalf("%q has the word %q", native, word)
			}
		}
		if len(native) > api.MaxNameBytes || strings.HasSuffix(native, api.DeadLetterSuffix) || !v.Has(native) || Of(native).Map(original) != native {
			t.Fatalf("%q in %s maps to %q", original, v, native)
		}
		var labels map[string]string
		if IsHashed(native) {
			labels = map[string]string{NameLabel: original}
		}
		if got := Original(native, labels); got != original {
			t.Fatalf("%q comes back as %q", original, got)
		}
	})
}
