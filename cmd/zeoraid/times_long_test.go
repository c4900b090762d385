//go:build long

package main

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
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
