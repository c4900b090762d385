package admin_test

import (
	"context"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/monitor"
)

// TestPageWarnsBeforeADiskIsFull: on top, and beside the copy.
func TestPageWarnsBeforeADiskIsFull(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "Data.fs")
	m, err := raidstorage.Open(t.Context(), raidstorage.Config{
		Membership: &raidstorage.MemoryRegister{},
		Backends: []raidstorage.Backend{{Name: "a", Place: path, Open: func(ctx context.Context) (raidstorage.Storage, error) {
			return filestorage.Open(ctx, path, filestorage.Options{})
		}}},
	})
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	events := m.Watch(t.Context())
	room, err := monitor.New(monitor.Config{Mirror: m, LeastFree: 1 << 60})
	if err != nil {
		t.Fatal(err)
	}
	defer room.Close()
	for e := range events {
		if e.Kind == raidstorage.EventRoom {
			break
		}
	}
	server, err := admin.New(admin.Config{Mirrors: map[string]*raidstorage.Mirror{"main": m}, Monitors: map[string]*monitor.Monitor{"main": room}})
	if err != nil {
		t.Fatal(err)
	}
	defer server.Shutdown(t.Context())
	w := httptest.NewRecorder()
	server.Handler().ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), "GET", "http://127.0.0.1:8180/", nil))
	for _, want := range []string{"<h1>Operational, but the disk of a is nearly full</h1>", ">Only ", " are free at ", "Delete unneeded files"} {
		if !strings.Contains(w.Body.String(), want) {
			t.Errorf("the page lacks %q:\n%s", want, w.Body)
		}
	}
}
