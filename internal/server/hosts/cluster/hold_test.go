//go:build long

package cluster_test

import (
	"context"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/disk/mounts"
	"github.com/zeoraid/raidstorage/internal/disk/placement"
	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/zeoclient"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// heldSite is a mirror of the files a and b, of which b is reached in one of three ways.
type heldSite struct {
	t      *testing.T
	way    string
	a, b   string // directories
	store  raidstorage.MemoryRegister
	force  []string
	backup []byte // an earlier state of the files
}

func (s *heldSite) must(errs ...error) {
	s.t.Helper()
	testutil.Must(s.t, errs...)
}

// run starts the host of b and the mirror, calls use, and stops both.
func (s *heldSite) run(use func(m *raidstorage.Mirror)) {
	b := filestorage.Backend("b", s.b+"/Data.fs", filestorage.Options{BlobDir: s.b + "/blobs"})
	exporter := remote.NewExporter(b.Open)
	defer exporter.Close()
	switch s.way {
	case "on the leader":
		b.Open = func(ctx context.Context) (raidstorage.Storage, error) { return exporter.Export(ctx, 1) }
	case "on another host":
		port := remote.NewServer(remote.ServerConfig{Exporter: func(string) *remote.Exporter { return exporter }, ZEO: zeoserver.Config{TempDir: s.t.TempDir()}})
		l, err := net.Listen("tcp", "127.0.0.1:0")
		s.must(err)
		served := make(chan error, 1)
		go func() { served <- port.Serve(l) }()
		defer func() { s.must(port.Shutdown(s.t.Context()), <-served) }()
		b.Open = func(ctx context.Context) (raidstorage.Storage, error) {
			return remote.Dial(ctx, remote.DialOptions{Address: l.Addr().String(), Member: "main/b", Host: "other", Term: 1,
				Confirm: func(context.Context) error { return nil }, Client: zeoclient.Options{TempDir: s.a}})
		}
	}
	m, err := raidstorage.Open(s.t.Context(), raidstorage.Config{Membership: &s.store, Force: s.force, RetryMin: 10 * time.Millisecond, RetryMax: 10 * time.Millisecond,
		Backends: []raidstorage.Backend{filestorage.Backend("a", s.a+"/Data.fs", filestorage.Options{BlobDir: s.a + "/blobs"}), b}})
	s.must(err)
	defer m.Close()
	use(m)
}

// unmount makes the record say that a disk was mounted at dir, which needs no privileges.
func (s *heldSite) unmount(dir string) {
	record, err := s.store.Load(s.t.Context())
	record.Epoch++
	dir = mounts.Resolve(dir)
	record.Placements = map[string]placement.State{"b": {Origins: []mounts.Origin{{Dir: dir, Point: dir, Inner: "/"}}}}
	s.must(err, s.store.CompareAndSet(s.t.Context(), record))
}

// Without rule O10: The disk of B2 is not mounted after a reboot. B2 is resynced into the empty mount
// point, on the disk of B1, and the mirror reports two replicas.
func TestHeldBackendIsFilledOnlyByRecover(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		slip   func(s *heldSite, file string)
		reason string
	}{
		"no disk": {func(s *heldSite, file string) {
			s.must(os.Remove(file), os.RemoveAll(s.b+"/blobs"))
			s.unmount(s.b)
		}, "is missing; mount it"},
		"no disk for the blobs": {func(s *heldSite, _ string) {
			s.must(os.RemoveAll(s.b + "/blobs"))
			s.unmount(s.b + "/blobs")
		}, "is missing; mount it"},
		"old files below the mount point": {func(s *heldSite, file string) {
			s.must(os.WriteFile(file, s.backup, 0o600))
			s.unmount(s.b)
		}, "is missing; mount it"},
		"unfinished restore": {func(s *heldSite, file string) {
			s.must(os.Rename(file, file+placement.PartialSuffix))
		}, "unfinished restore"},
		"restore to an earlier time": {func(s *heldSite, file string) {
			s.must(os.WriteFile(file, s.backup, 0o600), os.WriteFile(file+placement.MarkerSuffix, []byte(placement.Marker(int64(len(s.backup)))), 0o600))
		}, "-force b"},
	} {
		for _, way := range []string{"local", "on the leader", "on another host"} {
			t.Run(name+"/"+way, func(t *testing.T) {
				t.Parallel()
				s := &heldSite{t: t, way: way, a: t.TempDir(), b: t.TempDir()}
				file := s.b + "/Data.fs"
				s.run(func(m *raidstorage.Mirror) {
					_, err := mirrorfixture.Commit(m, 1, "earlier")
					s.must(err)
				})
				var err error
				s.backup, err = os.ReadFile(file)
				s.run(func(m *raidstorage.Mirror) {
					_, failed := mirrorfixture.Commit(m, 2, "later")
					s.must(err, failed)
				})
				c.slip(s, file)
				before, missing := os.ReadFile(file)
				_, noBlobs := os.Stat(s.b + "/blobs")
				s.run(func(m *raidstorage.Mirror) {
					testutil.Eventually(t, 30*time.Second, 5*time.Millisecond, "the reason, or a resync", func() bool {
						b := m.Status().Backends[1]
						return b.State == raidstorage.StateInSync || strings.Contains(b.Reason, c.reason)
					})
					m.Promote(t.Context(), "b") // waits for one more attempt, which overrides nothing
					after, stillMissing := os.ReadFile(file)
					if _, err := os.Stat(s.b + "/blobs"); string(after) != string(before) || (missing == nil) != (stillMissing == nil) || (noBlobs == nil) != (err == nil) {
						t.Fatalf("the backend was written: %+v", m.Status().Backends[1])
					}
					s.must(m.Recover(t.Context(), "b"))
					if status := m.Status(); status.Condition != raidstorage.Optimal || len(status.Warnings) > 0 {
						t.Errorf("after Recover: %v, %v", status.Condition, status.Warnings)
					}
				})
				s.must(os.Remove(file))
				s.run(s.awaitOptimal) // the hold has ended
			})
		}
	}
}

func (s *heldSite) awaitOptimal(m *raidstorage.Mirror) {
	testutil.Eventually(s.t, 30*time.Second, 5*time.Millisecond, "an optimal mirror", func() bool { return m.Status().Condition == raidstorage.Optimal })
}

func TestHarmlessChangesHoldNoBackend(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(s *heldSite, file string){
		"the files have moved to another disk": func(s *heldSite, _ string) { s.unmount(s.b) },
		"another leader has taken over an automatic restore": func(s *heldSite, file string) {
			s.must(os.Rename(file, file+placement.PartialSuffix), os.WriteFile(file+placement.AutomaticSuffix, nil, 0o600))
		},
		"the forced backend has the same restore": func(s *heldSite, file string) {
			data, err := os.ReadFile(file)
			s.must(err, os.WriteFile(file+placement.MarkerSuffix, []byte(placement.Marker(int64(len(data)))), 0o600))
			s.force = []string{"a"}
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := &heldSite{t: t, way: "on another host", a: t.TempDir(), b: t.TempDir()}
			s.run(func(m *raidstorage.Mirror) {
				_, err := mirrorfixture.Commit(m, 1, "data")
				s.must(err)
			})
			change(s, s.b+"/Data.fs")
			s.run(s.awaitOptimal)
			s.must(os.Remove(s.b + "/Data.fs"))
			s.force = nil
			s.run(s.awaitOptimal)
		})
	}
}
