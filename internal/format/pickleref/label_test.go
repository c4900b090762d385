package pickleref_test

import (
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
)

func FuzzKeys(f *testing.F) {
	const class, ref = "cm\nC\n.", "C\x08\x00\x00\x00\x00\x00\x00\x00\x01Q"
	for _, c := range []struct {
		state string
		pairs bool
		want  string
	}{
		{"}(U\x01aNU\x01b" + ref + "U\x01c" + ref + "u.", false, "b"},
		{"}(U\x01aU\x01bq\x01h\x01" + ref + "u.", false, "b"},       // a memoized key
		{"}U\x01a}M\x00\x01]" + ref + "ass.", false, "a 256"},       // nested
		{"}U\x01aU\x01b" + ref + "\x86s.", false, "a"},              // a tuple has no keys
		{"}(U\x01aU\x01b" + ref + "Nu.", false, ""},                 // the reference is a key
		{"U\x01k" + ref + "\x86\x85\x85\x85.", true, "k"},           // a BTree with one item
		{"(NU\x01k" + ref + "tN\x86.", true, ""},                    // a child of an inner node
		{"}U\x01acm\nD\n)\x81}U\x01b" + ref + "sbs.", false, "a b"}, // within an instance
		{"}U\x01a" + ref, false, ""},                                // truncated
	} {
		record := []byte(class + c.state)
		if got := strings.Join(pickleref.Keys(record, 1, c.pairs), " "); got != c.want {
			f.Errorf("%q: got %q, want %q", c.state, got, c.want)
		}
		seeded.Add(f, 50, record)
	}
	f.Fuzz(func(_ *testing.T, record []byte) { pickleref.Keys(record, 1, true) })
}
