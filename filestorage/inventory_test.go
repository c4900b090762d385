package filestorage_test

import (
	"context"
	"path/filepath"
	"sync/atomic"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/format/oidindex"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// meteredFile counts the reads of a file and their bytes.
type meteredFile struct {
	filestorage.File
	*readMeter
}

type readMeter struct{ calls, bytes atomic.Int64 }

func (f meteredFile) ReadAt(b []byte, off int64) (int, error) {
	n, err := f.File.ReadAt(b, off)
	f.calls.Add(1)
	f.bytes.Add(int64(n))
	return n, err
}

func noErr(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// storeAll commits the record that data returns for each of oids.
func storeAll(t *testing.T, s storage.Storage, oids []int, data func(storage.OID) string) storage.TID {
	t.Helper()
	serials := make([]storage.TID, len(oids))
	for i, oid := range oids {
		if last, _ := s.(storage.Historian).History(t.Context(), storage.OID(oid), 1); len(last) > 0 { // it may be a deletion
			serials[i] = last[0].TID
		}
	}
	return storagetest.Transact(t, s, storage.Meta{}, func(txn storage.Txn) (err error) {
		for i := 0; i < len(oids) && err == nil; i++ {
			err = txn.Store(t.Context(), storage.OID(oids[i]), serials[i], []byte(data(storage.OID(oids[i]))))
		}
		return err
	})
}

// meteredMirror is a mirror of the files a and b in a directory.
type meteredMirror struct {
	*raidstorage.Mirror
	dir    string
	meters [2]readMeter
	files  [2]*filestorage.Storage
	calls  [2]*storagetest.FaultyStorage
}

func openMetered(t *testing.T, dir string) *meteredMirror {
	m := &meteredMirror{dir: dir}
	cfg := raidstorage.Config{StateDir: filepath.Join(dir, "state"), TempDir: dir, AutoRecover: raidstorage.AutoRecoverOff}
	for i, name := range []string{"a", "b"} {
		cfg.Backends = append(cfg.Backends, raidstorage.Backend{Name: name, Open: func(ctx context.Context) (storage.Storage, error) {
			s, err := filestorage.OpenWith(ctx, filepath.Join(dir, name), filestorage.Options{Durability: filestorage.NoSync},
				func(f filestorage.File) filestorage.File { return meteredFile{f, &m.meters[i]} })
			if err != nil {
				return nil, err
			}
			m.files[i], m.calls[i] = s, storagetest.Faulty(s)
			return m.calls[i], nil
		}})
	}
	m.Mirror = mirrorfixture.Open(t, cfg)
	return m
}

// A verification finds each kind of wrong entry in the index of one replica. If all replicas have it,
// the search for dangling references sees what a load would return.
func TestVerificationChecksTheIndex(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		damage   func(x *oidindex.Index, old int64)
		files    string
		kind     raidstorage.FindingKind
		dangling int64
	}{
		"old revision":       {func(x *oidindex.Index, old int64) { x.Set(5, old) }, "b", raidstorage.FindingObject, 0},
		"missing":            {func(x *oidindex.Index, _ int64) { x.Remove(5) }, "a", raidstorage.FindingObject, 0},
		"another object":     {func(x *oidindex.Index, _ int64) { x.Set(5, x.Get(6)) }, "a", raidstorage.FindingUnreadable, 0},
		"inside a record":    {func(x *oidindex.Index, _ int64) { x.Set(5, x.Get(5)+3) }, "b", raidstorage.FindingUnreadable, 0},
		"missing everywhere": {func(x *oidindex.Index, _ int64) { x.Remove(5) }, "ab", "", 1},
		"old everywhere":     {func(x *oidindex.Index, old int64) { x.Set(5, old) }, "ab", "", 1},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			m := openMetered(t, t.TempDir())
			storeAll(t, m, []int{0, 5, 6}, func(oid storage.OID) string {
				return storagetest.Pickled("", map[storage.OID][]storage.OID{0: {5}, 5: {99}}[oid]...)
			})
			var old int64
			m.files[0].EditIndex(func(x *oidindex.Index) { old = x.Get(5) })
			for _, oid := range []int{5, 6} {
				storeAll(t, m, []int{oid}, func(storage.OID) string { return storagetest.Pickled("new") })
			}
			for _, file := range c.files {
				m.files[file-'a'].EditIndex(func(x *oidindex.Index) { c.damage(x, old) })
			}
			r, err := m.Verify(t.Context(), raidstorage.VerifyOptions{KeepAll: true})
			noErr(t, err)
			found := len(r.Listed) == 1 && r.Listed[0].Backend == c.files && r.Listed[0].Kind == c.kind && r.Listed[0].Wrong
			if c.kind != "" && !found || c.kind == "" && r.Findings != 0 || r.References.Dangling != c.dangling {
				t.Errorf("findings %v, references %+v", r.Listed, r.References)
			}
		})
	}
}
