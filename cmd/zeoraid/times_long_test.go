//go:build long

package main

import (
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/text/pointintime"
)

func TestTimeZoneFromTheEnvironment(t *testing.T) {
	file, tids := fileWithinASecond(t)
	const berlin = "CET-1CEST,M3.5.0,M10.5.0/3"
	for _, c := range []struct{ zone, since, want string }{
		{berlin, "2025-07-01 12:42", fmt.Sprint(tids[0], "  2025-07-01 12:42:07.")},
		{berlin, "2025-07-01 12:43", "no transaction matches"},
		{berlin, "2025-10-26 02:30", "occurs twice"},
		{":Europe/Berlin", "2025-07-01 12:42", " +02:00 "},
		{"", "2025-07-01 10:42", " UTC "},
		{"Europe/Berlinn", "2025-07-01 10:42", `-since: unknown time zone "Europe/Berlinn"`},
		{"CEST", "2025-07-01", `-since: unknown time zone "CEST"`},
		{"CEST", "2025-07-01T10:42Z", "warning: times are shown in UTC"},
		{"CEST", "2025-07-01-10-42", tids[0].String()},
	} {
		cmd := exec.CommandContext(t.Context(), executable(t), "log", "-since", c.since, file)
		cmd.Env = append(os.Environ(), "TZ="+c.zone)
		if out, err := cmd.CombinedOutput(); !strings.Contains(string(out), c.want) {
			t.Errorf("TZ=%s, -since %s: %v, want %q in:\n%s", c.zone, c.since, err, c.want, out)
		}
	}
}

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
