package configtest

import (
	"context"
	"net"
	"os"
	"path"
	"slices"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/state/statekinds"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// OpenFails returns the error text of an Open that must fail.
func OpenFails(t *testing.T, c *config.Config) string {
	t.Helper()
	o, err := running.Open(t.Context(), c, nil)
	if err == nil {
		o.Close()
		t.Fatal("Open succeeded, want an error")
	}
	return err.Error()
}

// Commit stores an object, and returns its oid.
func Commit(t testing.TB, s raidstorage.Storage, data string) raidstorage.OID {
	t.Helper()
	ctx := t.Context()
	oids, err := s.NewOIDs(ctx, 1)
	if err != nil {
		t.Fatal(err)
	}
	CommitAt(t, s, oids[0], data)
	return oids[0]
}

// CommitAt stores a new object with the given oid.
func CommitAt(t testing.TB, s raidstorage.Storage, oid raidstorage.OID, data string) {
	t.Helper()
	ctx := t.Context()
	txn, err := s.Begin(ctx, raidstorage.Meta{})
	if err != nil {
		t.Fatal(err)
	}
	defer txn.Abort(context.WithoutCancel(ctx))
	if err := txn.Store(ctx, oid, 0, []byte(data)); err != nil {
		t.Fatal(err)
	}
	if _, err := txn.Vote(ctx); err != nil {
		t.Fatal(err)
	}
	if _, err := txn.Finish(ctx); err != nil {
		t.Fatal(err)
	}
}

// CheckData checks the current record of an object.
func CheckData(t testing.TB, s raidstorage.Storage, oid raidstorage.OID, want string) {
	t.Helper()
	got, err := s.LoadBefore(t.Context(), oid, raidstorage.MaxTID)
	if err != nil || string(got.Data) != want {
		t.Errorf("LoadBefore: %q, %v", got.Data, err)
	}
}

// Open opens the storages of c until the test ends.
func Open(t testing.TB, c *config.Config) *running.Opened {
	t.Helper()
	o, err := running.Open(t.Context(), c, nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { o.Close() })
	return o
}

// Serve serves a configuration until the test ends, and returns its listeners.
func Serve(t testing.TB, c *config.Config) []net.Listener {
	t.Helper()
	o := Open(t, c)
	settings := c.Server.ZEO()
	settings.Storages, settings.TempDirs = o.Storages, make(map[string][]string)
	for name := range o.Storages {
		settings.TempDirs[name] = o.TempDirs(name)
	}
	server, err := zeoserver.New(settings)
	if err != nil {
		t.Fatal(err)
	}
	listeners, err := c.Server.Listen(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	served := make(chan error, len(listeners))
	for _, l := range listeners {
		go func() { served <- server.Serve(l) }()
	}
	t.Cleanup(func() {
		if err := server.Close(); err != nil {
			t.Errorf("Close: %v", err)
		}
		for range listeners {
			<-served
		}
	})
	return listeners
}

// WantOnlyListedFiles checks that each file of a state directory is of a kind with one of the scopes.
func WantOnlyListedFiles(t *testing.T, dir string, scopes ...statekinds.Scope) {
	t.Helper()
	entries, err := os.ReadDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range entries {
		if !slices.ContainsFunc(statekinds.Of(scopes...), func(k statekinds.Kind) bool { ok, _ := path.Match(k.File, e.Name()); return ok }) {
			t.Errorf("the state directory has %s, which package statekinds does not list with a scope in %v", e.Name(), scopes)
		}
	}
}
