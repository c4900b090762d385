package plaintext_test

import (
	"encoding/json"
	"math"
	"strings"
	"testing"
	"unicode"

	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
)

func TestLine(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ in, want string }{
		{"", ""},
		{"disk  broken | Größe 一 😀 \\x1b", "disk  broken | Größe 一 😀 \\x1b"},
		{"  indented", "  indented"},
		{"red \x1b[31mtext\x1b[0m\a", `red \x1b[31mtext\x1b[0m\a`},
		{"one\nbackend b: in sync\r\n\t  x\n", "one backend b: in sync x"},
		{"\n\nfirst", "first"},
		{"a \n b", "a b"},
		{"c1 \u009b31m next\u0085line\u2028 end", `c1 \u009b31m next line end`},
		{"turned \u202etxt", `turned \u202etxt`},
		{"latin\xe9 \xff", `latin\xe9 \xff`},
		{"\x7f\x00", `\x7f\x00`},
		{"replaced \ufffd", "replaced \ufffd"},
	} {
		if got := plaintext.Line(c.in); got != c.want {
			t.Errorf("%q: %q, want %q", c.in, got, c.want)
		}
	}
}

func FuzzLine(f *testing.F) {
	for changed := range seeded.Changed(f, 500, []byte("a\n \x1b[2J\u202e\xff")) {
		f.Add(string(changed))
	}
	f.Fuzz(func(t *testing.T, s string) {
		got := plaintext.Line(s)
		spelling := func(r rune) bool { return r == '\u200c' || r == '\u200d' || r >= 0xe0061 && r <= 0xe007f }
		if strings.ContainsFunc(got, func(r rune) bool { return !unicode.IsPrint(r) && !spelling(r) }) {
			t.Errorf("%q: %q", s, got)
		}
		if again := plaintext.Line(got); again != got {
			t.Errorf("%q: %q, and again %q", s, got, again)
		}
	})
}

func TestJSON(t *testing.T) {
	t.Parallel()
	text := "a\x1b[31m \u009b31m \u202e \U000e0001 é 😀 <&> \x7f"
	encoded, err := json.Marshal(text)
	if err != nil {
		t.Fatal(err)
	}
	safe := plaintext.JSON(encoded)
	if strings.ContainsFunc(string(safe), func(r rune) bool { return !unicode.IsPrint(r) }) || !strings.Contains(string(safe), "é 😀") {
		t.Errorf("%q", safe)
	}
	var got string
	if err := json.Unmarshal(safe, &got); err != nil || got != text {
		t.Errorf("%q, want %q: %v", got, text, err)
	}
}

func TestSize(t *testing.T) {
	t.Parallel()
	for n, want := range map[int64]string{
		0: "0 bytes", 999: "999 bytes", 1000: "1.0 KB", 9949: "9.9 KB", 9950: "10 KB", 999_499: "999 KB", 999_500: "1.0 MB",
		1_300_000_000: "1.3 GB", math.MaxInt64: "9.2 EB",
	} {
		if got := plaintext.Size(n); got != want {
			t.Errorf("Size(%d) = %q, want %q", n, got, want)
		}
	}
}
