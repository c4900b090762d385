package mirrortests

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/memstorage"
)

// plainBackend returns a backend without optional interfaces.
func plainBackend(name string) raidstorage.Backend {
	db := memstorage.New(name)
	return raidstorage.Backend{Name: name, Open: func(context.Context) (raidstorage.Storage, error) {
		return struct{ raidstorage.Storage }{db.Another(name)}, nil
	}}
}

func TestLostCapabilitiesAreLogged(t *testing.T) {
	t.Parallel()
	type backends = []raidstorage.Backend
	for name, c := range map[string]struct {
		first, added backends
		want         int
	}{
		"at the start":       {first: backends{memstorage.Backend("a"), plainBackend("plain")}, want: 1},
		"when added":         {first: backends{memstorage.Backend("a")}, added: backends{plainBackend("plain")}, want: 1},
		"not if all have it": {first: backends{memstorage.Backend("a")}, added: backends{memstorage.Backend("b")}},
		"not if none has it": {first: backends{plainBackend("a"), plainBackend("plain")}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				var log strings.Builder
				m, err := raidstorage.Open(t.Context(), raidstorage.Config{
					Backends: c.first, Membership: &raidstorage.MemoryRegister{}, Logger: slog.New(slog.NewTextHandler(&log, nil)),
				})
				if err != nil {
					t.Fatal(err)
				}
				for _, b := range c.added {
					if err := m.Add(t.Context(), b); err != nil {
						t.Error(err)
					}
				}
				synctest.Wait()
				if err := m.Close(); err != nil {
					t.Error(err)
				}
				const message = "backend takes capabilities away from the mirror"
				line := message + `" backend=plain capabilities="[Undoer Historian BlobLoader Packer RecordIterator Sizer]"`
				if strings.Count(log.String(), message) != c.want || strings.Count(log.String(), line) != c.want {
					t.Errorf("want %d warnings in the log:\n%s", c.want, &log)
				}
			})
		})
	}
}
