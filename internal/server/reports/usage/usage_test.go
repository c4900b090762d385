package usage_test

import (
	"bytes"
	"compress/zlib"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/internal/server/reports/usage"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

const blobRecord = "\x80\x03cZODB.blob\nBlob\nq\x00.\x80\x03N."

func today() time.Time { return time.Date(2026, 3, 31, 12, 0, 0, 0, time.UTC) }

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func scan(t *testing.T, s storage.Storage, opts usage.Options) *usage.Report {
	t.Helper()
	opts.Clock = today
	r, err := usage.Scan(t.Context(), s, opts)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func compress(record string) string {
	var b bytes.Buffer
	w := zlib.NewWriter(&b)
	w.Write([]byte(record))
	w.Close()
	return ".z" + b.String()
}

// randomFile returns a file with 60 random transactions, one per day up to today.
func randomFile(t *testing.T, seed uint64) (s *filestorage.Storage, dir string) {
	const oids = 25
	ctx, rnd, dir := t.Context(), rand.New(rand.NewPCG(seed, 0)), t.TempDir()
	s = must(filestorage.Open(ctx, dir+"/Data.fs", filestorage.Options{BlobDir: dir + "/blobs", Durability: filestorage.NoSync}))
	t.Cleanup(func() { s.Close() })
	var tids []storage.TID
	for day := -60; day < 0; day++ {
		meta := storage.Meta{TID: storage.TIDFromTime(today().AddDate(0, 0, day).Add(time.Hour)), Description: make([]byte, rnd.IntN(100))}
		tid, err := storage.Update(ctx, s, meta, func(txn storage.Txn) error {
			if len(tids) > 5 && rnd.IntN(4) == 0 {
				return storage.Undo(ctx, txn, tids[len(tids)-1-rnd.IntN(4)])
			}
			var errs []error
			for i, n := range rnd.Perm(oids)[:1+rnd.IntN(4)] {
				oid, serial := storage.OID(n), storage.TID(0)
				if len(tids) == 0 { // create the root
					oid = storage.OID(i)
				}
				if history, err := s.History(ctx, oid, 1); err == nil {
					serial = history[0].TID
				}
				refs := []storage.OID{storage.OID(rnd.IntN(oids)), storage.OID(rnd.IntN(oids)), storage.OID(rnd.IntN(oids + 3))}
				record := storagetest.Pickled(strings.Repeat("x", rnd.IntN(2000)), refs[rnd.IntN(3):]...)
				switch kind := rnd.IntN(10); {
				case kind == 0 && serial != 0 && oid != 0:
					errs = append(errs, txn.Delete(ctx, oid, serial))
				case oid%8 == 7:
					errs = append(errs, storage.StoreBlob(ctx, txn, oid, serial, []byte(blobRecord), strings.NewReader(record)))
				case kind == 1:
					errs = append(errs, txn.Store(ctx, oid, serial, []byte(compress(record))))
				default:
					errs = append(errs, txn.Store(ctx, oid, serial, []byte(record)))
				}
			}
			return errors.Join(errs...)
		})
		if err == nil {
			tids = append(tids, tid)
		} else if _, refused := errors.AsType[*storage.UndoError](err); !refused {
			t.Fatal(err)
		}
	}
	return s, dir
}

func sizes(dir string) (data, blobs int64) {
	filepath.WalkDir(dir+"/blobs", func(path string, d fs.DirEntry, _ error) error {
		if strings.HasSuffix(path, ".blob") {
			blobs += must(d.Info()).Size()
		}
		return nil
	})
	return must(os.Stat(dir + "/Data.fs")).Size(), blobs
}

func TestEstimateMatchesAPack(t *testing.T) {
	t.Parallel()
	count, first := seeded.Histories(t, "RAIDSTORAGE_HISTORIES", 18)
	for seed := first; seed < first+count; seed++ {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			s, dir := randomFile(t, seed)
			days := int(seed%3) * 4
			r := scan(t, s, usage.Options{Days: days})
			data, blobs := sizes(dir)
			sum := r.MetadataBytes + r.Total.LiveBytes + r.Total.OldBytes + r.Total.GarbageBytes
			if r.Bytes != data || sum != data || r.Total.BlobBytes() != blobs {
				t.Errorf("the report has %d bytes, %d in its parts and %d in blobs; the files have %d and %d", r.Bytes, sum, r.Total.BlobBytes(), data, blobs)
			}
			opts := storage.PackOptions{Through: storage.TIDFromTime(today().AddDate(0, 0, -days)), GC: true}
			dryRun := must(s.EstimatePack(t.Context(), opts))
			if err := s.Pack(t.Context(), opts); err != nil {
				t.Fatal(err)
			}
			dataAfter, blobsAfter := sizes(dir)
			got, freed := r.Packs[len(r.Packs)-1], data-dataAfter
			// The sizes of checksums vary, and a later undo may keep the metadata of an old transaction.
			if !got.GC || got.Days != days || max(got.Bytes-freed, freed-got.Bytes) > freed/100 || got.BlobBytes != blobs-blobsAfter {
				t.Errorf("estimate %+v; the pack freed %d bytes and %d of blobs", got, freed, blobs-blobsAfter)
			}
			if days > 0 {
				return
			}
			after := scan(t, s, usage.Options{}).Total
			after.OldRevisions, after.OldBytes = 0, after.OldBytes-50*after.OldRevisions // a pack keeps an undo that restored a deletion
			live := usage.Class{Objects: r.Total.Objects, LiveBytes: r.Total.LiveBytes, LiveBlobBytes: r.Total.LiveBlobBytes}
			if after != live || got.Objects != dryRun.Objects || r.Total.GarbageObjects != dryRun.Objects {
				t.Errorf("before the pack %+v, after it %+v; its dry run found %d garbage objects", r.Total, after, dryRun.Objects)
			}
		})
	}
}

// logOnly is a storage that, like an archive, cannot load objects.
type logOnly struct{ storage.Storage }

func (logOnly) LoadBefore(context.Context, storage.OID, storage.TID) (storage.Revision, error) {
	return storage.Revision{}, errors.ErrUnsupported
}

func TestPathsAndDanglingReferencesMatchAModel(t *testing.T) {
	t.Parallel()
	for seed := range uint64(6) {
		s, _ := randomFile(t, seed)
		refs := make(map[storage.OID][]storage.OID)
		for r := range s.CurrentRecords(t.Context(), 0) {
			refs[r.OID] = must(pickleref.References(nil, r.Data))
		}
		length, dangling := map[storage.OID]int{0: 1}, []string{}
		for queue := []storage.OID{0}; len(queue) > 0; queue = queue[1:] {
			for _, to := range refs[queue[0]] {
				if _, exists := refs[to]; !exists {
					dangling = append(dangling, queue[0].String()+to.String())
				}
				if length[to] == 0 {
					length[to], queue = length[queue[0]]+1, append(queue, to)
				}
			}
		}
		got := []string{}
		for _, d := range scan(t, s, usage.Options{}).References.Listed {
			got = append(got, d.From+d.OID)
		}
		slices.Sort(got)
		slices.Sort(dangling)
		if diff := cmp.Diff(got, slices.Compact(dangling)); diff != "" {
			t.Errorf("seed %d: dangling references (-got +want):\n%s", seed, diff)
		}
		for oid := range storage.OID(30) {
			want := usage.StateLive
			if _, exists := refs[oid]; !exists {
				want = usage.StateMissing
			} else if length[oid] == 0 {
				want = usage.StateGarbage
			}
			for _, source := range []storage.Storage{s, logOnly{s}} {
				p := must(usage.FindPath(t.Context(), source, oid, usage.Options{}))
				if p.State != want || len(p.Steps) != length[oid] {
					t.Errorf("seed %d, %T: got %+v, want %s with %d steps", seed, source, p, want, length[oid])
				}
				for i := 1; i < len(p.Steps); i++ {
					if !slices.Contains(refs[must(storage.ParseOID(p.Steps[i-1].OID))], must(storage.ParseOID(p.Steps[i].OID))) {
						t.Errorf("seed %d: step %d of %+v is not a reference", seed, i, p)
					}
				}
			}
		}
	}
}

func memory(t *testing.T, objects map[storage.OID]string) storage.Storage {
	s := memstorage.New("db")
	t.Cleanup(func() { s.Close() })
	if objects != nil {
		storagetest.Commit(t, s, objects)
	}
	return s
}

func TestUnusualRecords(t *testing.T) {
	t.Parallel()
	oid := func(n byte) string { return "U\x08\x00\x00\x00\x00\x00\x00\x00" + string(n) }
	s := memory(t, map[storage.OID]string{
		// Python 2, with the class as a tuple; weak and cross-database references to 2, 8 and 9.
		0: "((U\x03oldU\x04RoottNt.}(U\x06folder(" + oid(1) + "NtQU\x04weak](U\x01w(" + oid(2) + "teQU\x04gone](U\x01w(" + oid(8) + "teQ" +
			"U\x05other](U\x01n(U\x02db" + oid(9) + "teQu.",
		1: compress("cBTrees.IOBTree\nIOBucket\n.((K\x05NJ\xfe\xff\xff\xff" + oid(3) + "Qt" + oid(4) + "Qt."),
		2: storagetest.Pickled("only weakly referenced"),
		3: "capp\nPage\n.}U\x05files]}U\x04logo" + oid(5) + "Qsas.",
		4: storagetest.Pickled("next bucket"),
		6: "not a pickle, so a pack keeps it",
	})
	r := scan(t, s, usage.Options{})
	want := usage.References{Dangling: 1, Listed: []usage.Dangling{{OID: "0000000000000005", From: "0000000000000003", FromClass: "app.Page"}}}
	if diff := cmp.Diff(r.References, want); diff != "" || r.Total.Objects != 5 || r.Total.GarbageObjects != 1 || !r.Packs[0].GC || r.Packs[0].Objects != 1 {
		t.Errorf("total %+v, references (-got +want):\n%s", r.Total, diff)
	}
	for oid, want := range map[storage.OID]string{4: "folder", 5: "folder/-2/files.logo"} {
		if p := must(usage.FindPath(t.Context(), s, oid, usage.Options{})); p.Names() != want || p.Steps[0].Class != "old.Root" {
			t.Errorf("got %+v, want %s", p, want)
		}
	}

	storagetest.Commit(t, s, map[storage.OID]string{3: ".eencrypted"})
	r = scan(t, s, usage.Options{})
	want = usage.References{Listed: []usage.Dangling{}, Unreadable: 1, FirstUnreadable: "0000000000000003"}
	if diff := cmp.Diff(r.References, want); diff != "" || r.Total.GarbageObjects != 0 || r.Packs[0].GC || r.Packs[0].Objects != 0 {
		t.Errorf("with an unreadable record: total %+v, packs %+v, references (-got +want):\n%s", r.Total, r.Packs, diff)
	}
	if p := must(usage.FindPath(t.Context(), s, 2, usage.Options{})); p.State != usage.StateUnknown {
		t.Errorf("an object that the unreadable record may refer to: %+v", p)
	}
	if r := scan(t, memory(t, nil), usage.Options{Days: 1}); r.Transactions != 0 || len(r.Packs) != 2 || r.Packs[0].Bytes != 0 {
		t.Errorf("empty database: %+v", r)
	}
}

func TestListsAreBounded(t *testing.T) {
	t.Parallel()
	objects := make(map[storage.OID]string)
	for oid := range storage.OID(5000) {
		objects[oid] = strings.Replace(storagetest.Pickled("", oid+1, oid+10000), "PersistentMapping", "C"+oid.String(), 1)
	}
	s := memory(t, objects)
	r := scan(t, s, usage.Options{})
	if refs := r.References; refs.Dangling != 5001 || len(refs.Listed) != 100 || len(r.Classes) != 101 || r.Classes[100].Objects != 4900 {
		t.Errorf("%d of %d dangling references, %d classes", len(refs.Listed), refs.Dangling, len(r.Classes))
	}
	if p := must(usage.FindPath(t.Context(), s, 5000, usage.Options{})); len(p.Steps) != 100 || p.Omitted != 4901 || p.Steps[99].OID != p.OID {
		t.Errorf("%d steps, %d omitted", len(p.Steps), p.Omitted)
	}
	_, scanErr := usage.Scan(t.Context(), s, usage.Options{MaxObjects: 4999})
	_, pathErr := usage.FindPath(t.Context(), s, 5000, usage.Options{MaxObjects: 4999})
	if scanErr == nil || pathErr == nil {
		t.Errorf("with too many objects: %v, %v", scanErr, pathErr)
	}
}

func TestRateLimitAndSnapshot(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := memory(t, map[storage.OID]string{0: storagetest.Pickled("", 1)})
		for range 20 {
			storagetest.Commit(t, s, map[storage.OID]string{1: storagetest.Pickled(strings.Repeat("x", 50_000))})
		}
		start, reports := time.Now(), 0
		r := scan(t, s, usage.Options{BytesPerSecond: 100_000, Progress: func(usage.Progress) {
			reports++
			storagetest.Commit(t, s, map[storage.OID]string{0: storagetest.Pickled("", 77)})
		}})
		if took := time.Since(start); took.Round(time.Second) != 10*time.Second || reports < 20 {
			t.Errorf("1 MB at 100 KB/s took %v, with %d reports", took, reports)
		}
		if r.Transactions != 21 || r.References.Dangling != 0 || r.LargestObjects[0].Path != "a" {
			t.Errorf("concurrent commits have changed the report: %+v", r)
		}
	})
}
