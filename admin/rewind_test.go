package admin_test

import (
	"context"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestRewindRequiresTheTokenAndATime(t *testing.T) {
	t.Parallel()
	const token = "the token of this test"
	r := newRig(t, func(cfg *admin.Config) { cfg.Token = token })
	r.commit(r.mirror, storagetest.Pickled("old"))
	to := admin.TID(r.mirror.Status().LastTID)
	r.commit(r.mirror, storagetest.Pickled("new"))
	if f := r.do(admin.OpRewind, admin.Request{Through: to})[0].Failure; f == nil || f.Kind != admin.KindForbidden {
		t.Errorf("without the token: %+v", f)
	}
	r.client.Token = token
	if f := r.do(admin.OpRewind, admin.Request{})[0].Failure; f == nil || f.Kind != admin.KindInvalid {
		t.Errorf("without a time: %+v", f)
	}
	lines := r.do(admin.OpRewind, admin.Request{Through: to})
	if end := lines[len(lines)-1]; end.Rewind == nil || end.Rewind.TID != admin.TID(r.mirror.Status().LastTID) || end.Rewind.To != to {
		t.Errorf("result: %+v", end)
	}
}

func TestStandbyForwardsARewind(t *testing.T) {
	t.Parallel()
	h := newHosts(t)
	h.leads("one", h.at["one"])
	end, err := h.client("two").Do(t.Context(), "main", admin.OpRewind, admin.Request{Through: 1}, nil)
	if err != nil || end.Failure == nil || !strings.Contains(end.Text, "before the first transaction") { // only the leader has the log
		t.Errorf("result: %+v, %v", end, err)
	}
}

func TestPackReportsThatTheBackupIsBehind(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var archived storage.TID
		w := mirrorfixture.NewWorld(t, 2)
		w.Config.PackLimit = func() (storage.TID, error) { return archived, nil }
		m := w.Start()
		archived = w.MustCommit(m, 0, storagetest.Pickled("archived"))
		last := w.MustCommit(m, 0, storagetest.Pickled("not archived"))
		s, err := admin.New(admin.Config{Mirrors: map[string]*raidstorage.Mirror{"main": m}})
		if err != nil {
			t.Fatal(err)
		}
		defer s.Shutdown(context.Background())
		request := httptest.NewRequestWithContext(t.Context(), http.MethodPost, "http://127.0.0.1/mirrors/main/pack",
			strings.NewReader(admin.Request{Through: admin.TID(last)}.String()))
		request.Header.Set("Content-Type", "application/json")
		response := httptest.NewRecorder()
		s.Handler().ServeHTTP(response, request)
		var end admin.Message
		for line := range strings.Lines(response.Body.String()) {
			if err := json.Unmarshal([]byte(line), &end); err != nil {
				t.Fatal(err)
			}
		}
		if end.Failure != nil || !strings.HasSuffix(end.Text, "packed only to "+archived.String()) || end.Hint == "" {
			t.Errorf("response:\n%s", response.Body)
		}
	})
}
