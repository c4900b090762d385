package migrate

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/format/statefile"
	"github.com/zeoraid/raidstorage/internal/state/statekinds"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// storeTerm has a store for each mirror.
type storeTerm map[string]*failingStore

func (s storeTerm) Register(mirror string) raidstorage.Register { return s[mirror] }

// withCopy returns a mirror with a data file, and a copy beside it that has the state of fillStore.
func withCopy(t *testing.T) Mirror {
	dir := t.TempDir()
	path := filepath.Join(dir, "Data.fs")
	text, err := statefile.Encode(dataState{
		Marks: raidstorage.Marks{OID: 500}, Notes: notes{statekinds.Referrers: []byte(shopRefers)}, Time: time.Unix(100, 0),
	})
	testutil.Must(t, err, os.WriteFile(path, []byte("FS30 and transactions"), 0o600), writeCopy(path, text))
	return Mirror{Name: "main", StateDir: dir, Files: []File{{Backend: "a", Path: path, IsFull: true}}}
}

// Once the mirror has a record, it inherits nothing.
func TestFirstStartInAClusterWaitsUntilItHasInheritedTheState(t *testing.T) {
	t.Parallel()
	for _, fault := range []string{"Load", "Reserve", "ReadNote", "WriteNote", "a damaged copy"} {
		t.Run(fault, func(t *testing.T) {
			m, store := withCopy(t), &failingStore{fails: fault}
			path := m.Files[0].Path + copySuffix
			intact, err := os.ReadFile(path)
			if fault == "a damaged copy" { // the referrers from a time without a mirror do not make up for it
				plain, err := statefile.Encode(struct{}{})
				testutil.Must(t, err, os.WriteFile(m.Files[0].Path+"."+statekinds.Referrers, plain, 0o600), os.WriteFile(path, []byte("damaged"), 0o600))
			}
			if m.InheritInTerm(t.Context(), storeTerm{"main": store}, nil, quiet()) == nil {
				t.Fatal("the start continues")
			}
			store.fails = ""
			testutil.Must(t, err, os.WriteFile(path, intact, 0o600), m.InheritInTerm(t.Context(), storeTerm{"main": store}, nil, quiet()))
			wantFilled(t, store, shopRefers)
		})
	}
}

func TestRenamedMirrorInheritsFromTheLastUserOfItsBackends(t *testing.T) {
	t.Parallel()
	term := storeTerm{"earlier": {}, "last": {}, "unrelated": {}}
	record := func(identity string, at int64) raidstorage.Membership {
		return raidstorage.Membership{Identities: map[string]string{"a": identity}, Time: time.Unix(at, 0)}
	}
	fillStore(t, term["earlier"], record("ours", 1), `{}`)
	fillStore(t, term["last"], record("ours", 2), shopRefers)
	fillStore(t, term["unrelated"], record("theirs", 3), `{}`)
	m, removed := Mirror{Identities: func() []string { return []string{"ours"} }}, []string{"last", "earlier", "unrelated"}
	former, err := m.formerStore(t.Context(), term, removed)
	testutil.Must(t, err)
	wantFilled(t, former.(notebookStore), shopRefers)

	term["last"].fails = "Load"
	if _, err := m.formerStore(t.Context(), term, removed); err == nil {
		t.Error("an earlier store stands in for one that cannot be read")
	}
}

func TestCopyKeepsItsReferrersWhileTheStoreCannotSupplyThem(t *testing.T) {
	t.Parallel()
	standby := func(err error) func(*testing.T, Mirror) {
		return func(t *testing.T, m Mirror) {
			StandbyCopier(func(context.Context, string, string) (json.RawMessage, error) { return nil, err }, quiet())(t.Context(), []Mirror{m})
		}
	}
	for name, update := range map[string]func(*testing.T, Mirror){
		"a standby whose store fails":    standby(errStore),
		"a standby whose store is empty": standby(nil),
		"a leader whose store fails": func(t *testing.T, m Mirror) {
			s := NewCopyingStore(&failingStore{fails: "ReadNote"}, m, quiet())
			testutil.Must(t, s.CompareAndSet(t.Context(), raidstorage.Membership{Epoch: 1, InSync: []string{"a"}}), s.Close())
		},
	} {
		t.Run(name, func(t *testing.T) {
			m, store := withCopy(t), new(failingStore)
			update(t, m)
			testutil.Must(t, m.InheritInTerm(t.Context(), storeTerm{"main": store}, nil, quiet()))
			wantFilled(t, store, shopRefers)
		})
	}
}

// It may be intact, and have marks that nothing else has.
func TestCopyThatCannotBeOpenedIsNotOverwritten(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "Data.fs")
	testutil.Must(t, os.WriteFile(path, nil, 0o600), os.Symlink(path+copySuffix, path+copySuffix))
	err := (&referrerCopier{logger: quiet()}).write(path, []byte(shopRefers))
	if _, replaced := os.Readlink(path + copySuffix); err == nil || replaced != nil {
		t.Errorf("the update returns %v, and the copy is replaced: %v", err, replaced != nil)
	}
}

// The start may take the data of that backend, whose referrers are unknown (rule K21).
func TestForcedStartKeepsAllGarbageIfASpareIsOutOfReach(t *testing.T) {
	t.Parallel()
	spare := File{Path: filepath.Join(os.DevNull, "Data.fs"), Explain: func(err error) error { return err }}
	got, err := Mirror{Files: []File{spare}, IsForced: true}.readBesideData().state(true, quiet())
	if referrers := string(got.Notes[statekinds.Referrers]); err != nil || referrers != unknownReferrers {
		t.Errorf("the referrers are %q, %v", referrers, err)
	}
}
