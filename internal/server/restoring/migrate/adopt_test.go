package migrate

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/state/statedir"
	"github.com/zeoraid/raidstorage/internal/state/statekinds"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

const shopRefers = `{"shop":{}}`

func quiet() *slog.Logger { return slog.New(slog.DiscardHandler) }

// failingStore is a cluster's store in which one method fails.
type failingStore struct {
	memoryTermStore
	fails string
}

var errStore = errors.New("the store is down")

func (s *failingStore) Load(ctx context.Context) (raidstorage.Membership, error) {
	if s.fails == "Load" {
		return raidstorage.Membership{}, errStore
	}
	return s.memoryTermStore.Load(ctx)
}

func (s *failingStore) CompareAndSet(ctx context.Context, next raidstorage.Membership) error {
	if s.fails == "CompareAndSet" {
		return errStore
	}
	return s.memoryTermStore.CompareAndSet(ctx, next)
}

func (s *failingStore) Reserve(ctx context.Context, floor, step raidstorage.Marks) (raidstorage.Marks, error) {
	if s.fails == "Reserve" {
		return raidstorage.Marks{}, errStore
	}
	return s.memoryTermStore.Reserve(ctx, floor, step)
}

func (s *failingStore) ReadNote(ctx context.Context, name string) (json.RawMessage, error) {
	if s.fails == "ReadNote" {
		return nil, errStore
	}
	return s.memoryTermStore.ReadNote(ctx, name)
}

func (s *failingStore) WriteNote(ctx context.Context, name string, note json.RawMessage) error {
	if s.fails == "WriteNote" {
		return errStore
	}
	return s.memoryTermStore.WriteNote(ctx, name, note)
}

type notebookStore interface {
	raidstorage.Register
	raidstorage.Notebook
}

// fillStore stores a first record, an oid mark of 500 and referrers.
func fillStore(t *testing.T, s notebookStore, record raidstorage.Membership, referrers string) {
	record.Epoch = 1
	_, err := s.Reserve(t.Context(), raidstorage.Marks{OID: 500}, raidstorage.Marks{})
	testutil.Must(t, err, s.CompareAndSet(t.Context(), record), s.WriteNote(t.Context(), statekinds.Referrers, []byte(referrers)))
}

// wantFilled checks the mark of fillStore, and the referrers.
func wantFilled(t *testing.T, s notebookStore, referrers string) {
	t.Helper()
	got, err := loadDataState(t.Context(), s)
	if text := string(got.Notes[statekinds.Referrers]); err != nil || got.Marks.OID != 500 || text != referrers {
		t.Errorf("the store has the oid mark %d and the referrers %s, %v; want 500 and %s", got.Marks.OID, text, err, referrers)
	}
}

// standalone returns a stopped server's mirror, whose record has epoch 1 and the last transaction 10.
func standalone(t *testing.T, checkpoint raidstorage.Note) Mirror {
	m := Mirror{Name: "main", StateDir: t.TempDir()}
	store, err := raidstorage.OpenFileRegister(m.StateDir)
	testutil.Must(t, err)
	fillStore(t, store, raidstorage.Membership{Mirror: "ours", Last: &raidstorage.Landmark{TID: 10}}, shopRefers)
	testutil.Must(t, store.Note(t.Context(), checkpoint), store.Close())
	return m
}

func adopt(t *testing.T, m Mirror, to raidstorage.Register) error {
	return m.Adopt(t.Context(), to, func(*raidstorage.Membership) error { return nil }, quiet())
}

// A leader that found the record alone would repeat oids, and pack what another database needs.
func TestFailedAdoptionLeavesTheStateWithTheServer(t *testing.T) {
	t.Parallel()
	for _, fault := range []string{
		"Load", "Reserve", "WriteNote", "CompareAndSet",
		statekinds.RecordFile, statekinds.MarksFile, statekinds.CheckpointFile, statekinds.NoteFile(statekinds.Referrers),
	} {
		t.Run(fault, func(t *testing.T) {
			m, store := standalone(t, raidstorage.Note{}), &failingStore{fails: fault}
			path := filepath.Join(m.StateDir, fault)
			intact, notAFile := os.ReadFile(path)
			if notAFile == nil {
				testutil.Must(t, os.WriteFile(path, []byte("damaged"), 0o600))
			}
			err := adopt(t, m, store)
			store.fails = ""
			if record, _ := store.Load(t.Context()); err == nil || record.Epoch != 0 || !statedir.HasRecord(m.StateDir) {
				t.Fatalf("the adoption returns %v, and leaves the cluster with epoch %d", err, record.Epoch)
			}
			if notAFile == nil {
				testutil.Must(t, os.WriteFile(path, intact, 0o600))
			}
			testutil.Must(t, adopt(t, m, store))
			wantFilled(t, store, shopRefers)
		})
	}
}

func TestServerWhoseRecordCannotBeSetAsideKeepsItsOtherFiles(t *testing.T) {
	t.Parallel()
	m := standalone(t, raidstorage.Note{})
	obstacle := filepath.Join(m.StateDir, statekinds.RecordFile+adoptedSuffix)
	testutil.Must(t, os.Mkdir(obstacle, 0o700))
	if adopt(t, m, new(failingStore)) == nil {
		t.Error("the adoption has succeeded, and the server can still start standalone")
	}
	testutil.Must(t, os.Remove(obstacle), m.finishAdoption(t.Context(), quiet(), func(json.RawMessage) error { return nil }))
	store, err := raidstorage.OpenFileRegister(m.StateDir)
	testutil.Must(t, err)
	defer store.Close()
	if marks, err := store.Reserve(t.Context(), raidstorage.Marks{}, raidstorage.Marks{}); err != nil || marks.OID != 500 {
		t.Errorf("the server has the oid mark %d, %v", marks.OID, err)
	}
}

// The cluster recognizes a complete replica by that transaction (rule S8).
func TestAdoptedRecordHasTheLastAcknowledgedTransaction(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		epoch       uint64
		noted, want raidstorage.TID
	}{
		"a later checkpoint":     {1, 20, 20},
		"an outdated checkpoint": {0, 5, 10},
		"an empty checkpoint":    {1, 0, 10},
	} {
		store := new(failingStore)
		testutil.Must(t, adopt(t, standalone(t, raidstorage.Note{Epoch: test.epoch, Last: raidstorage.Landmark{TID: test.noted}}), store))
		if record, _ := store.Load(t.Context()); record.Last.TID != test.want {
			t.Errorf("%s: the last transaction is %d, want %d", name, record.Last.TID, test.want)
		}
	}
}

func TestAdoptionNeverReplacesWhatTheClusterHasServed(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		mirror, fails, referrers string
		isAdopted                bool
	}{
		"the same mirror":      {"ours", "", `{"blog":{},"shop":{}}`, true},
		"its notes are unread": {"ours", "ReadNote", `{"blog":{}}`, false},
		"another mirror":       {"theirs", "", `{"blog":{}}`, false},
	} {
		t.Run(name, func(t *testing.T) {
			m, store := standalone(t, raidstorage.Note{}), &failingStore{fails: test.fails}
			fillStore(t, store, raidstorage.Membership{Mirror: test.mirror}, `{"blog":{}}`)
			err := adopt(t, m, store)
			record, _ := store.Load(t.Context())
			if (err == nil) != test.isAdopted || statedir.HasRecord(m.StateDir) == test.isAdopted || record.Epoch != 1 {
				t.Errorf("the adoption returns %v, and leaves the cluster with epoch %d", err, record.Epoch)
			}
			store.fails = ""
			wantFilled(t, store, test.referrers)
		})
	}
}

func TestUnreadableReferrersOfAnEarlierAdoptionAreNotSetAside(t *testing.T) {
	t.Parallel()
	m := Mirror{StateDir: t.TempDir()}
	path := filepath.Join(m.StateDir, statekinds.NoteFile(statekinds.Referrers))
	testutil.Must(t, os.WriteFile(path, []byte("damaged"), 0o600))
	testutil.Must(t, m.finishAdoption(t.Context(), quiet(), func(json.RawMessage) error { return nil }))
	if _, err := os.Stat(path); err != nil {
		t.Errorf("the next start will not find them: %v", err)
	}
}
