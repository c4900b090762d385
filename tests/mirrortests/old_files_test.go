package mirrortests

import (
	"bytes"
	"context"
	"iter"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// The tids of a file go backwards because a clock was once wrong. The second replica becomes an
// identical file, and the mirror works normally.
func TestFileWithOutOfOrderTIDsIsCopiedToASecondBackend(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	a, b := outOfOrderFile(t), filepath.Join(t.TempDir(), "Data.fs")
	var register raidstorage.MemoryRegister
	for again := range 2 {
		m, err := raidstorage.Open(ctx, raidstorage.Config{Membership: &register, Backends: []raidstorage.Backend{
			{Name: "a", Open: fileOpener(a)}, {Name: "b", Open: fileOpener(b)}}})
		if err != nil {
			t.Fatal(err)
		}
		if err := m.Recover(ctx, "b"); err != nil {
			t.Fatal(err)
		}
		storagetest.Commit(t, m, map[raidstorage.OID]string{1: storagetest.Pickled("new")})
		if again == 1 {
			if err := m.Pack(ctx, raidstorage.PackOptions{Through: raidstorage.TIDFromTime(time.Now()), GC: true}); err != nil {
				t.Error(err)
			}
			storagetest.Commit(t, m, map[raidstorage.OID]string{2: storagetest.Pickled("newer")})
		}
		report, err := m.Verify(ctx, raidstorage.VerifyOptions{})
		if err != nil || report.Findings != 0 {
			t.Errorf("Verify: %+v (%v)", report, err)
		}
		for _, backend := range m.Status().Backends {
			if backend.State != raidstorage.StateInSync {
				t.Errorf("%s is %v: %s", backend.Name, backend.State, backend.Reason)
			}
		}
		if err := m.Close(); err != nil {
			t.Fatal(err)
		}
		wantSameFile(t, a, b)
	}
}

// An operator copied the file to both disks. Each copy is adjusted independently when it is opened,
// and they are in sync at this start and all later ones.
func TestEqualReplicasWithOutOfOrderTIDsStayEqual(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	path := outOfOrderFile(t)
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	copied := filepath.Join(t.TempDir(), "Data.fs")
	if err := os.WriteFile(copied, data, 0o600); err != nil {
		t.Fatal(err)
	}
	register := &raidstorage.MemoryRegister{}
	for range 3 {
		m, err := raidstorage.Open(ctx, raidstorage.Config{Membership: register, AutoRecover: raidstorage.AutoRecoverOff,
			Backends: []raidstorage.Backend{{Name: "a", Open: fileOpener(path)}, {Name: "b", Open: fileOpener(copied)}}})
		if err != nil {
			t.Fatal(err)
		}
		for _, backend := range m.Status().Backends {
			if backend.State != raidstorage.StateInSync {
				t.Errorf("%s is %v: %s", backend.Name, backend.State, backend.Reason)
			}
		}
		if err := m.Close(); err != nil {
			t.Fatal(err)
		}
		wantSameFile(t, path, copied)
	}
}

// A ZEO server looks up transactions by tid, so it cannot find the last one in such a file. Only a
// file storage accepts a copy of it. Both errors advise the operator.
func TestBackendThatCannotMirrorOutOfOrderTIDsFailsWithAHint(t *testing.T) {
	t.Parallel()
	path, want := outOfOrderFile(t), "use the Data.fs itself as the backend"
	memory := raidstorage.Backend{Name: "memory", Open: func(context.Context) (raidstorage.Storage, error) { return memstorage.New("memory"), nil }}
	m, err := raidstorage.Open(t.Context(), raidstorage.Config{Membership: &raidstorage.MemoryRegister{}, AutoRecover: raidstorage.AutoRecoverOff,
		Backends: []raidstorage.Backend{{Name: "file", Open: fileOpener(path)}, memory}})
	if err != nil {
		t.Fatal(err)
	}
	if err := m.Recover(t.Context(), "memory"); err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("the copy: %v", err)
	}
	if err := m.Close(); err != nil {
		t.Fatal(err)
	}
	server := raidstorage.Backend{Name: "server", Open: func(ctx context.Context) (raidstorage.Storage, error) {
		s, err := fileOpener(path)(ctx)
		return outOfOrderServer{s}, err
	}}
	_, err = raidstorage.Open(t.Context(), raidstorage.Config{Membership: &raidstorage.MemoryRegister{}, Backends: []raidstorage.Backend{server}})
	if err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("the start: %v", err)
	}
}

// outOfOrderServer is a ZEO server whose file has tids that go backwards.
type outOfOrderServer struct{ raidstorage.Storage }

func (outOfOrderServer) Server() string              { return "server" }
func (outOfOrderServer) Heard() time.Time            { return time.Now() }
func (outOfOrderServer) Check(context.Context) error { return nil }

func (outOfOrderServer) Iterate(context.Context, raidstorage.TID, raidstorage.TID) iter.Seq2[*raidstorage.Transaction, error] {
	return func(func(*raidstorage.Transaction, error) bool) {}
}

func fileOpener(path string) func(context.Context) (raidstorage.Storage, error) {
	return func(ctx context.Context) (raidstorage.Storage, error) {
		return filestorage.Open(ctx, path, filestorage.Options{Durability: filestorage.NoSync})
	}
}

func wantSameFile(t *testing.T, a, b string) {
	t.Helper()
	var all [2][]byte
	for i, path := range []string{a, b} {
		var err error
		if all[i], err = os.ReadFile(path); err != nil {
			t.Fatal(err)
		}
	}
	if !bytes.Equal(all[0], all[1]) {
		t.Error("the copies differ")
	}
}

// outOfOrderFile writes a file in which a clock was two hours ahead for one transaction.
func outOfOrderFile(t *testing.T) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "Data.fs")
	s, err := fileOpener(path)(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	now := time.Now().Add(-time.Hour)
	for i, ahead := range []time.Duration{0, 0, 2 * time.Hour, 0, 0, 0} {
		tid := raidstorage.TIDFromTime(now.Add(time.Duration(i)*time.Minute + ahead))
		storagetest.Transact(t, s, raidstorage.Meta{TID: tid, StepsBack: true}, func(txn raidstorage.Txn) error {
			for _, oid := range []raidstorage.OID{0, raidstorage.OID(i + 1)} {
				rec := raidstorage.Record{OID: oid, TID: tid, Data: []byte(storagetest.Pickled("x", 1, 2, 3, 4, 5, 6))}
				if err := txn.Restore(t.Context(), rec); err != nil {
					return err
				}
			}
			return nil
		})
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	if err := os.Remove(path + ".copying"); err != nil { // the file must not look like a copy
		t.Fatal(err)
	}
	return path
}

// The mirror reports that it holds a Python 2 database, and the second replica is one too.
func TestMirrorOfAPython2Database(t *testing.T) {
	t.Parallel()
	data, err := os.ReadFile(filepath.Join("..", "..", "filestorage", "testdata", "python2.fs"))
	if err != nil {
		t.Fatal(err)
	}
	a, b := filepath.Join(t.TempDir(), "Data.fs"), filepath.Join(t.TempDir(), "Data.fs")
	if err := os.WriteFile(a, data, 0o600); err != nil {
		t.Fatal(err)
	}
	m, err := raidstorage.Open(t.Context(), raidstorage.Config{Membership: &raidstorage.MemoryRegister{},
		Backends: []raidstorage.Backend{{Name: "a", Open: fileOpener(a)}, {Name: "b", Open: fileOpener(b)}}})
	if err != nil {
		t.Fatal(err)
	}
	if !raidstorage.HoldsPython2(m) || raidstorage.HoldsPython2(memstorage.New("another")) {
		t.Error("HoldsPython2 is false for the mirror of a Python 2 database, or true for another storage")
	}
	if err := m.Recover(t.Context(), "b"); err != nil {
		t.Fatal(err)
	}
	if err := m.Close(); err != nil {
		t.Fatal(err)
	}
	wantSameFile(t, a, b)
}

// One backend that knows which Python wrote the database is enough. A ZEO server does not know.
func TestOneBackendSufficesToReportThePythonVersion(t *testing.T) {
	t.Parallel()
	capability := reflect.TypeFor[storage.Python2Holder]()
	memory := func(context.Context) (raidstorage.Storage, error) { return memstorage.New("cannot tell"), nil }
	for want, other := range map[bool]func(context.Context) (raidstorage.Storage, error){
		true: fileOpener(filepath.Join(t.TempDir(), "Data.fs")), false: memory,
	} {
		m, err := raidstorage.Open(t.Context(), raidstorage.Config{Membership: &raidstorage.MemoryRegister{},
			Backends: []raidstorage.Backend{{Name: "a", Open: memory}, {Name: "b", Open: other}}})
		if err != nil {
			t.Fatal(err)
		}
		if got := raidstorage.Supports(m, capability); got != want {
			t.Errorf("the mirror supports Python2Holder: %v, want %v", got, want)
		}
		if err := m.Close(); err != nil {
			t.Error(err)
		}
	}
}
