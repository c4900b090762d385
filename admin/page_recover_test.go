package admin_test

import (
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/admin"
)

// page returns the HTML of the status page.
func (r *rig) page() string {
	w := httptest.NewRecorder()
	r.server.Handler().ServeHTTP(w, httptest.NewRequestWithContext(r.t.Context(), "GET", "http://127.0.0.1:8180/", nil))
	return w.Body.String()
}

func TestSuccessfulMaintenanceShowsNoError(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	r.commit(r.mirror, "one")
	for _, op := range []admin.Op{admin.OpDisable, admin.OpRecover, admin.OpDemote, admin.OpDisable, admin.OpRecover, admin.OpPromote} {
		r.must(op, admin.Request{Backend: "b", Wait: op == admin.OpRecover || op == admin.OpPromote})
		for line := range strings.Lines(r.page()) {
			if strings.Contains(line, `<li class="bad">`) {
				t.Fatalf("after %s: %s", op, line)
			}
		}
	}
}
