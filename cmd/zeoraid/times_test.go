package main

import (
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/text/pointintime"
	"github.com/zeoraid/raidstorage/internal/text/present"
)

// commitWithinASecond commits three transactions whose times differ only in fractions of a second.
func commitWithinASecond(t *testing.T, s raidstorage.Storage) (tids []raidstorage.TID) {
	t.Helper()
	for i := range 3 {
		tids = append(tids, commitAt(t, s, time.Date(2025, 7, 1, 10, 42, 7, 123456789+20*i, time.UTC)))
	}
	return tids
}

func fileWithinASecond(t *testing.T) (path string, tids []raidstorage.TID) {
	t.Helper()
	path = t.TempDir() + "/Data.fs"
	s, err := filestorage.Open(t.Context(), path, filestorage.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	return path, commitWithinASecond(t, s)
}

func TestPrintedTimesSelectTheSameTransaction(t *testing.T) {
	t.Parallel()
	file, tids := fileWithinASecond(t)
	backup, d := emptyArchive(t, t.TempDir(), nil), t.TempDir()
	mirror := newMirror(t, 0).mirror
	commitWithinASecond(t, mirror)
	url, middle := serveAdmin(t, map[string]*raidstorage.Mirror{"main": mirror}), tids[1].String()
	const when = `2025-0[67]-\d\d[ T][\d:.]+(?:Z| UTC| [-+]\d\d:\d\d)?`
	printed := regexp.MustCompile(`\w{16} \(` + when + `\)|` + when + `(?: \((?:tid )?\w{16}\))?|\b\d{18}\b`)
	for _, args := range [][]string{
		{"log", file}, {"log", "-json", file}, {"fs", "dump", file}, {"usage", file}, {"copy", file, backup},
		{"backup", "status", backup}, {"backup", "status", "-json", backup},
		{"restore", "-at", middle, backup, d + "/a.fs"}, {"restore", "-at", "2020-01-01", backup, d + "/b.fs"},
		{"details", "-admin", url}, {"rewind", "-to", middle, "-admin", url},
		{"pack", "-dry-run", "-to", middle, "-admin", url}, {"pack", "-to", middle, "-admin", url},
	} {
		_, out, errs := runCommand(t, args...)
		found := printed.FindAllString(out+errs, -1)
		if len(found) == 0 {
			t.Errorf("%v prints no time:\n%s%s", args, out, errs)
		}
		for _, text := range append(found, regexp.MustCompile(when).FindAllString(out+errs, -1)...) {
			if _, list, errs := runCommand(t, "log", file, "-since", text, "-until", text); strings.Count(list, "\n") != 1 {
				t.Errorf("%v prints %q, which selects:\n%s%s", args, text, list, errs)
			}
		}
	}
	_, out, _ := runCommand(t, "pack", "-days", "1", "-admin", url)
	tid, at, _ := strings.Cut(strings.TrimPrefix(out, "pack: packed to "), " (")
	at, _, _ = strings.Cut(at, ")")
	if got, err := pointintime.Parse(at, time.Now()); got.String() != tid || err != nil {
		t.Errorf("got %v, %v for the time in: %s", got, err, out)
	}
}

func TestAmbiguousUnitsAreRefusedByEveryFlag(t *testing.T) {
	t.Parallel()
	for _, command := range []string{
		"pack -to", "rewind -to", "restore -at", "copy -at", "log -since", "log -until", "usage -since", "undelete -before", "export -before",
		"backup expire -retention", "status -timeout", "serve -grace", "bench -time",
	} {
		// The unknown flag keeps the command from running if the value is accepted.
		runExpecting(t, exitUnknown, "write 120m or 120min for minutes, or 3600d", append(strings.Fields(command), "120M", "-unknown")...)
	}
}

func TestDurationFlagsAcceptPrintedDurations(t *testing.T) {
	t.Parallel()
	for _, want := range []time.Duration{42 * time.Second, 14 * time.Minute, 3 * time.Hour, 48 * time.Hour} {
		set := env{stderr: t.Output()}.newFlagSet("test", "", "")
		got := set.Duration("timeout", 0, "")
		if err := parseFlags(set, []string{"-timeout", present.Duration(want)}); *got != want || err != nil {
			t.Errorf("%s: got %v, %v", present.Duration(want), *got, err)
		}
	}
}
