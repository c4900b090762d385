package main

import (
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/admin"
)

func TestAWarningReachesEveryOutput(t *testing.T) {
	t.Parallel()
	c := newMirror(t, 1)
	url := control(t, map[string]*raidstorage.Mirror{"main": c.mirror})
	c.mirror.SetWarning(raidstorage.Warning{Kind: "slow", Backend: "a", Message: "slow |\n<b>disk", Hint: "replace it"})
	for args, want := range map[string]string{
		"status":       "optimal: mirror main: 2 of 2 backends in sync; warning: backend a: slow / <b>disk | 'main_in_sync'=2;;;0;2\n",
		"status -json": `"warnings":[{"kind":"slow","backend":"a","message":"slow | `,
		"details":      "backend a: slow | <b>disk (slow, since ",
	} {
		if status, out, _ := controlVerbs(t.Context(), append(strings.Fields(args), "-admin", url)...); status != exitRecovering || !strings.Contains(out, want) {
			t.Errorf("%s: exit status %d, want 1 and %q in\n%s", args, status, want, out)
		}
	}
	for _, page := range [][2]string{
		{"/", "<h1>Operational, but there is 1 warning</h1>"},
		{"/", "Backend a: slow | &lt;b&gt;disk. Replace it."},
		{"/metrics", `zeoraid_warning{backend="a",kind="slow",mirror="main"} 1`},
		{"/metrics", `zeoraid_mirror_warnings{mirror="main"} 1`},
	} {
		r, err := http.Get(url + page[0])
		if err != nil {
			t.Fatal(err)
		}
		body, err := io.ReadAll(r.Body)
		r.Body.Close()
		if err != nil || !strings.Contains(string(body), page[1]) {
			t.Errorf("%s lacks %q: %v\n%s", page[0], page[1], err, body)
		}
	}
	m := admin.Mirror{Name: "main", Condition: "optimal", Warnings: c.mirror.Status().Warnings}
	if got := drawn(100, m, time.Now()); !strings.Contains(got, "\nwarning: backend a: slow") || !strings.HasSuffix(got, "\nreplace it\n") {
		t.Errorf("on a terminal:\n%s", got)
	}
	c.mirror.ClearWarning("slow", "a")
	if status, out, _ := controlVerbs(t.Context(), "status", "-admin", url); status != exitClean {
		t.Errorf("after the warning was cleared: exit status %d, %s", status, out)
	}
}

func TestAnOptimalMirrorWithABackendInTroubleNeedsAttention(t *testing.T) {
	t.Parallel()
	now := time.Now()
	for name, c := range map[string]struct {
		backend admin.Backend
		want    bool
	}{
		"in sync":           {admin.Backend{State: "in sync"}, false},
		"last copy at risk": {admin.Backend{State: "in sync", Reason: "read-only file system"}, true},
		"replica opening":   {admin.Backend{Role: "async", State: "failed", Since: now}, false},
		"replica down":      {admin.Backend{Role: "async", State: "failed", Since: now.Add(-time.Minute)}, true},
		"replica disabled":  {admin.Backend{Role: "async", State: "disabled", Reason: "by an operator"}, false},
	} {
		if got := needsAttention(&admin.Status{Time: now, Mirrors: []admin.Mirror{{Backends: []admin.Backend{c.backend}}}}); got != c.want {
			t.Errorf("%s: needs attention is %v", name, got)
		}
	}
}
