package subtree

import (
	"bytes"
	"compress/zlib"
	"context"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

const (
	root storage.OID = iota
	parent
	other
	folder
	page
	file

	blobRecord = "\x80\x03cZODB.blob\nBlob\n.\x80\x03N."
	weakRecord = "\x80\x03cm\nC\n.\x80\x03](X\x01\x00\x00\x00wC\x08\x00\x00\x00\x00\x00\x00\x00\x02\x85eQ."
	contents   = "the contents of the blob"
)

type records = map[storage.OID]string

func record(text string, refs ...storage.OID) string { return storagetest.Pickled(text, refs...) }

// site is a database from which the folder has been deleted.
type site struct {
	*testing.T
	live, backup *memstorage.Storage // the backup ends before the deletion
	deletion     storage.TID
}

// newSite creates a site. changes are committed just before the deletion.
func newSite(t *testing.T, changes records) *site {
	s := &site{T: t, live: memstorage.New("live"), backup: memstorage.New("backup")}
	storagetest.Transact(t, s.live, storage.Meta{}, func(txn storage.Txn) error {
		return storage.StoreBlob(t.Context(), txn, file, 0, []byte(blobRecord), strings.NewReader(contents))
	})
	s.commit(records{root: record("root", parent), parent: record("parent", other, folder), other: record("other"),
		folder: record("folder", page, file), page: record("page", folder)})
	if changes != nil {
		s.commit(changes)
	}
	for txn, err := range s.live.Iterate(t.Context(), 0, storage.MaxTID) {
		s.check(err)
		storagetest.Transact(t, s.backup, txn.Meta, func(copied storage.Txn) error {
			for r, err := range txn.Records {
				s.check(err)
				s.check(copied.Restore(t.Context(), r))
			}
			return nil
		})
	}
	s.deletion = s.commit(records{parent: record("parent", other)})
	return s
}

func withParentPointer() records { return records{folder: record("folder", page, file, parent)} }

func (s *site) check(err error) {
	s.Helper()
	testutil.Must(s, err)
}

func (s *site) commit(r records) storage.TID { return storagetest.Commit(s.T, s.live, r) }

func (s *site) last() storage.TID {
	tid, err := s.live.LastTID(s.Context())
	s.check(err)
	return tid
}

func (s *site) pack() {
	s.check(s.live.Pack(s.Context(), storage.PackOptions{Through: s.last(), GC: true}))
}

func (s *site) selection(source storage.Storage) Selection {
	return Selection{Source: source, OID: folder, Before: s.deletion}
}

func (s *site) undelete(source storage.Storage) (Report, error) {
	return Undelete(s.Context(), s.selection(source), Destination{Storage: s.live})
}

// wantWritten checks that the undelete wrote exactly oids, as the backup has them.
func (s *site) wantWritten(r Report, err error, oids ...storage.OID) {
	s.Helper()
	s.check(err)
	written := map[storage.OID]bool{}
	for txn, err := range s.live.Iterate(s.Context(), r.TID, r.TID) {
		s.check(err)
		for got, err := range txn.Records {
			s.check(err)
			written[got.OID] = true
			if want, _ := storage.Load(s.Context(), s.backup, got.OID); !bytes.Equal(got.Data, want.Data) {
				s.Errorf("object %v is %q, want %q", got.OID, got.Data, want.Data)
			}
		}
	}
	if got := slices.Sorted(maps.Keys(written)); !slices.Equal(got, oids) || r.Objects != int64(len(oids)) {
		s.Fatalf("wrote %v and reported %d objects, want %v", got, r.Objects, oids)
	}
	if written[file] && r.MissingBlobs.Count == 0 {
		blob, err := s.live.OpenBlob(s.Context(), file, r.TID)
		s.check(err)
		defer blob.Close()
		if got, _ := io.ReadAll(blob); string(got) != contents {
			s.Errorf("the blob is %q", got)
		}
	}
}

// wantRefusal checks that err is a refusal with text, and that the last transaction is no undelete.
func (s *site) wantRefusal(err error, text string) {
	s.Helper()
	if !errtype.Is[*location.Refusal](err) || !strings.Contains(err.Error()+location.Hint(err), text) {
		s.Errorf("got %v, want a refusal with %q", err, text)
	}
	for txn, err := range s.live.Iterate(s.Context(), s.last(), storage.MaxTID) {
		if s.check(err); isUndelete(storage.TxnInfo{Meta: txn.Meta}) {
			s.Error("the undelete was committed")
		}
	}
}

func TestUndeleteWritesOnlyUnreachableObjects(t *testing.T) {
	all := []storage.OID{folder, page, file}
	move := records{other: record("other", page), page: record("moved", other)}
	for name, c := range map[string]struct {
		after func(*site)
		want  []storage.OID
	}{
		"before a pack":           {func(*site) {}, all},
		"after a pack":            {(*site).pack, all},
		"changed by the deletion": {func(s *site) { s.commit(records{folder: record("orphan", page, file)}) }, all},
		"a moved page":            {func(s *site) { s.commit(move) }, []storage.OID{folder, file}},
		"a moved page and a pack": {func(s *site) { s.commit(move); s.pack() }, []storage.OID{folder, file}},
		"a dangling reference":    {func(s *site) { s.pack(); s.commit(records{other: record("other", folder)}) }, all},
		"a second undelete":       {func(s *site) { s.pack(); _, err := s.undelete(s.backup); s.check(err) }, all},
		"an external collector": {func(s *site) {
			rev, _ := storage.Load(s.Context(), s.live, page)
			storagetest.Transact(s.T, s.live, storage.Meta{}, func(txn storage.Txn) error { return txn.Delete(s.Context(), page, rev.Serial) })
		}, all},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSite(t, withParentPointer())
			c.after(s)
			last := s.last()
			dry, err := Undelete(t.Context(), s.selection(s.backup), Destination{Storage: s.live, DryRun: true})
			if err != nil || s.last() != last || dry.Objects != int64(len(c.want)) || dry.Blobs != 1 {
				t.Fatalf("dry run: %+v, %v", dry, err)
			}
			r, err := s.undelete(s.backup)
			s.wantWritten(r, err, c.want...)
		})
	}
}

func TestUndeleteRefuses(t *testing.T) {
	for name, c := range map[string]struct {
		after func(*site)
		want  string
	}{
		"a reachable object": {func(s *site) { s.commit(records{other: record("other", folder)}) }, "still reachable through object " + other.String()},
		"a reused oid in use": {func(s *site) {
			s.pack()
			s.commit(records{other: record("other", page), page: record("new")})
		}, "reused"},
		"a reused oid that is garbage": {func(s *site) { s.pack(); s.commit(records{page: record("new")}) }, "reused"},
		"a reused oid after another pack": {func(s *site) {
			s.pack()
			s.commit(records{other: record("other", page), page: weakRecord})
			s.pack()
		}, "reused"},
		"another database":        {func(s *site) { s.live = newSite(s.T, nil).live }, "another database"},
		"another packed database": {func(s *site) { s.live = newSite(s.T, nil).live; s.pack() }, "another database"},
		"an older packed database": {func(s *site) {
			younger := newSite(s.T, nil)
			s.backup, s.deletion = younger.backup, younger.deletion
			s.commit(records{other: record("later")})
			s.pack()
		}, "another database"},
		"a packed source":   {func(s *site) { s.pack(); s.backup = s.live }, "use an archive"},
		"an unknown object": {func(s *site) { s.deletion = s.firstTID() + 1 }, "does not exist"},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSite(t, withParentPointer())
			c.after(s)
			_, err := s.undelete(s.backup)
			s.wantRefusal(err, c.want)
		})
	}
}

func (s *site) firstTID() storage.TID {
	rev, err := storage.Load(s.Context(), s.backup, file)
	s.check(err)
	return rev.Serial
}

func TestUndeleteRecognizesARewrittenDatabaseByTheLaterLog(t *testing.T) {
	s := newSite(t, nil)
	s.commit(records{root: record("nothing is left")})
	s.pack()
	_, err := s.undelete(s.backup)
	s.wantRefusal(err, "no revision in common")
	r, err := Undelete(t.Context(), s.selection(s.backup), Destination{Storage: s.live, Log: s.live})
	s.wantWritten(r, err, folder, page, file)
}

// racing calls a function just before the first vote.
type racing struct {
	storage.Forwarder
	race func()
}

type racingTxn struct {
	storage.TxnForwarder
	s *racing
}

func (s *racing) Begin(ctx context.Context, meta storage.Meta) (storage.Txn, error) {
	txn, err := s.Inner.Begin(ctx, meta)
	return racingTxn{storage.TxnForwarder{Inner: txn}, s}, err
}

func (t racingTxn) Vote(ctx context.Context) (storage.Vote, error) {
	t.s.race()
	t.s.race = func() {}
	return t.Inner.Vote(ctx)
}

func TestUndeleteWithConcurrentChanges(t *testing.T) {
	for name, c := range map[string]struct {
		race func(*site)
		want []storage.OID
	}{
		"an unrelated commit":      {func(s *site) { s.commit(records{root: record("edited", parent)}) }, []storage.OID{folder, page, file}},
		"a pack":                   {(*site).pack, []storage.OID{folder, page, file}},
		"the file is linked again": {func(s *site) { s.commit(records{parent: record("parent", other, 9), 9: record("new", file)}) }, []storage.OID{folder, page}},
		"a referenced object is deleted and packed": {func(s *site) {
			s.commit(records{parent: record("parent")})
			s.pack()
		}, []storage.OID{other, folder, page, file}},
	} {
		for _, packed := range []bool{false, true} {
			if packed && len(c.want) == 2 {
				continue // the file no longer exists, so no client can link it
			}
			t.Run(name, func(t *testing.T) {
				s := newSite(t, records{page: record("page", other)})
				if packed {
					s.pack()
				}
				r, err := Undelete(t.Context(), s.selection(s.backup), Destination{Storage: &racing{storage.Forwarder{Inner: s.live}, func() { c.race(s) }}})
				s.wantWritten(r, err, c.want...)
			})
		}
	}
}

func TestLostBlob(t *testing.T) {
	s := newSite(t, records{file: blobRecord}) // a revision without a file
	sel, path := s.selection(s.backup), filepath.Join(t.TempDir(), "x.zexp")
	_, err := s.undelete(s.backup)
	s.wantRefusal(err, "-allow-missing-blobs")
	_, err = Export(t.Context(), sel, path, false)
	s.wantRefusal(err, "-allow-missing-blobs")
	if left, _ := os.ReadDir(filepath.Dir(path)); len(left) > 0 {
		t.Errorf("the failed export left %v", left)
	}
	sel.AllowMissingBlobs = true
	if r, err := Export(t.Context(), sel, path, false); err != nil || r.MissingBlobs.Count != 1 {
		t.Errorf("export: %+v, %v", r, err)
	}
	r, err := Undelete(t.Context(), sel, Destination{Storage: s.live})
	if s.wantWritten(r, err, folder, page, file); r.MissingBlobs.Count != 1 {
		t.Errorf("undelete: %+v", r)
	}
}

func TestWeakReferencesAreKeptAndReported(t *testing.T) {
	s := newSite(t, records{page: weakRecord})
	r, err := Export(t.Context(), s.selection(s.live), filepath.Join(t.TempDir(), "x.zexp"), false)
	if err != nil || r.Weak.Count != 1 {
		t.Errorf("export: %+v, %v", r, err)
	}
	r, err = s.undelete(s.live)
	if s.wantWritten(r, err, folder, page, file); r.Weak.Count != 1 {
		t.Errorf("reported %+v", r.Weak)
	}
}

func TestExport(t *testing.T) {
	compressed := bytes.NewBufferString(".z")
	z := zlib.NewWriter(compressed)
	io.WriteString(z, record("page", folder, 99))
	z.Close()
	s, path := newSite(t, records{page: compressed.String()}), filepath.Join(t.TempDir(), "x.zexp")
	r, err := Export(t.Context(), s.selection(s.live), path, false)
	if s.check(err); r.Objects != 3 || r.Blobs != 1 || r.Dangling.Count != 1 {
		t.Errorf("reported %+v", r)
	}
	sized := func(data string) string { return string(bigEndian(int64(len(data)))) + data }
	entry := func(oid storage.OID, data string) string { return string(bigEndian(int64(oid))) + sized(data) }
	want := "ZEXP" + entry(folder, record("folder", page, file)) + entry(page, record("page", folder, 99)) +
		entry(file, blobRecord) + "\x00BLOBSTART" + sized(contents) + strings.Repeat("\xff", 16)

	_, err = Export(t.Context(), Selection{Source: s.live, OID: other, Before: s.deletion}, path, false)
	s.wantRefusal(err, "already exists")
	if got, _ := os.ReadFile(path); string(got) != want {
		t.Errorf("the file is\n%q, want\n%q", got, want)
	}
}

func TestExportRefusesParentPointers(t *testing.T) {
	s, path := newSite(t, withParentPointer()), filepath.Join(t.TempDir(), "x.zexp")
	_, err := Export(t.Context(), s.selection(s.live), path, false)
	s.wantRefusal(err, "zeoraid undelete")
	if r, err := Export(t.Context(), s.selection(s.live), path, true); err != nil || r.Objects != 5 {
		t.Errorf("forced export: %+v, %v", r, err)
	}
}
