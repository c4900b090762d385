package admin_test

import (
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/base/progress"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
)

func TestATakeoverShowsItsProgress(t *testing.T) {
	t.Parallel()
	var board progress.Board
	progress.Start(progress.WithBoard(t.Context(), &board), "indexing Data.fs").Report(0.4)
	cfg := admin.Config{Cluster: &fakeHost{status: cluster.Status{Role: cluster.TakingOver}}, Host: "one"}
	opening.Args(&cfg).Startup = &board
	s, err := admin.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Shutdown(t.Context())
	for path, want := range map[string]string{"/": "<b>Indexing Data.fs</b>: 40% done", "/status": `"indexing Data.fs"`, "/healthz": "ok"} {
		w := httptest.NewRecorder()
		s.Handler().ServeHTTP(w, httptest.NewRequest("GET", "http://localhost"+path, nil))
		if w.Code != 200 || !strings.Contains(w.Body.String(), want) {
			t.Errorf("%s: %d without %q", path, w.Code, want)
		}
	}
}
