package manual

import (
	"slices"
	"testing"
)

func TestOnlyValuesThatVaryMayDifferFromThePage(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		shown, output string
		match         bool
	}{
		{"optimal, 2 of 2 in sync", "starting\n  optimal,  2 of 2 in sync\n", true},
		{"optimal, 2 of 2 in sync", "optimal, 1 of 2 in sync", false},
		{"in sync", "not in sync", false},
		{"in sync", "in sync, but slow", false},
		{"one\ntwo", "two\none", false},
		{"one\n...\nthree ... five", "one\nthree four five", true},
		{"1,204 transactions, 3.1 GiB in 2m10s", "1 transaction, 512 B in 3ms", true},
		{"1,204 transactions", "1 object", false},
		{"3.1 GiB", "3.1 s", false},
		{"at 040e099a52d06a83 (2026-12-30 05:46:19 UTC)", "at 0400000000000001 (2027-01-02 03:04:05.5 UTC)", true},
		{"wrote /srv/a/Data.fs, on 10.0.0.1:8100", "wrote /tmp/Test/001/Data.fs, on 127.0.0.1:41234", true},
		{"at 2026-12-30 05:46:19 UTC, 3912740531 bytes", "at 2026-12-30 06:46:19 +01:00, 12 bytes", true},
		{"read/write", "read/only", false},
		{"...", "anything", false},
	} {
		if err := Match(c.shown, c.output); (err == nil) != c.match {
			t.Errorf("shown %q, output %q: %v", c.shown, c.output, err)
		}
	}
}

func TestOutputBelongsToTheCommandsAboveIt(t *testing.T) {
	t.Parallel()
	got, err := Blocks("1. Run:\n\n   ```sh\n   a &&\n     b\n   ```\n\n   It prints:\n\n   ```output\n   done\n   ```\n\n```xml\n<a/>\n```\n")
	if want := []Block{{"sh", "a &&\n  b\n", "done\n"}, {"xml", "<a/>\n", ""}}; err != nil || !slices.Equal(got, want) {
		t.Errorf("got %q, %v, want %q", got, err, want)
	}
	if _, err := Blocks("```xml\n<a/>\n```\n\n```output\ndone\n```\n"); err == nil {
		t.Error("output without commands was accepted")
	}
}
