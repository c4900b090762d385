package blobstore

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/sumkeeper"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// wantSums checks the sums of blob one. Empty contents stand for none.
func (r *replica) wantSums(t *testing.T, contents string) {
	t.Helper()
	if got := r.dir.table.get(one); (got == nil) != (contents == "") || got != nil && !got.equal(sumsOf(contents)) {
		t.Errorf("the blob has the sums %+v, want those of %.20q", got, contents)
	}
}

// rewriteLater overwrites blob one, with a modification time that differs even on a coarse clock.
func (r *replica) rewriteLater(t *testing.T, contents string) {
	overwrite(t, r.path(), contents)
	testutil.Must(t, os.Chtimes(r.path(), time.Time{}, time.Now().Add(time.Hour)))
}

func TestSecondReadConfirmsOnlyABlobThatEqualsItsCopy(t *testing.T) {
	for name, c := range map[string]struct {
		prepare      func(*replica)
		copied, sums string
		equal        bool
	}{
		"equal":            {func(a *replica) { a.dir.table.free(one) }, "good", "good", true},
		"misread":          {func(a *replica) { a.dir.table.free(one) }, "evil", "", false},
		"unreadable":       {func(a *replica) { a.dir.table.free(one); a.breakSector(t, 0) }, "good", "", false},
		"equal sums":       {func(*replica) {}, "good", "good", true},
		"other sums":       {func(*replica) {}, "evil", "good", false},
		"copied damage":    {func(a *replica) { overwrite(t, a.path(), "evil") }, "evil", "good", false},
		"unconfirmed sums": {func(a *replica) { a.distrustSums(t) }, "good", "good", false},
	} {
		t.Run(name, func(t *testing.T) {
			a, _ := pair(t, "good")
			c.prepare(a)
			got, err := a.AdoptEqual(t.Context(), []sumkeeper.BlobDigest{{OID: 1, TID: 1, Sum: sumsOf(c.copied).listed()}}, chunkSize)
			if testutil.Must(t, err); got.Equal != c.equal {
				t.Errorf("got %+v", got)
			}
			a.wantSums(t, c.sums)
		})
	}
}

func TestAdoptionRecordsOnlyWhatWasReadIntact(t *testing.T) {
	verify := func(a *replica, limit int64) {
		blob, err := a.Open(heal.Direct(t.Context()), one.OID, one.TID)
		testutil.Must(t, err)
		_, err = io.Copy(io.Discard, io.LimitReader(blob, limit))
		testutil.Must(t, errors.Join(err, blob.Close()))
	}
	large := noise(chunkSize + 1)
	for name, c := range map[string]struct {
		prepare func(a, b *replica)
		compare bool
		sums    string
	}{
		"bad sector":                   {func(a, _ *replica) { a.breakSector(t, 0) }, false, ""},
		"denied read":                  {func(a, _ *replica) { a.failReads(t, syscall.EPERM, 0) }, false, ""},
		"other backend is damaged too": {func(a, b *replica) { overwrite(t, a.path(), "evil"); overwrite(t, b.path(), "evil") }, true, ""},
		"other backend has more":       {func(_, b *replica) { commit(t, b.Store, one, "good, and more") }, true, ""},
		"changed during the comparison": {
			func(a, b *replica) { b.asked = func() { a.rewriteLater(t, "next") } }, true, "",
		},
		"replaced since the verification": {func(a, _ *replica) { verify(a, 9); a.rewriteLater(t, "next") }, false, "next"},
		"partly verified":                 {func(a, _ *replica) { overwrite(t, a.path(), large); verify(a, 9) }, false, large},
		"has got sums since the verification": {
			func(a, _ *replica) { verify(a, 9); testutil.Must(t, a.dir.table.put(one, sumsOf("original"))) }, false, "original",
		},
	} {
		t.Run(name, func(t *testing.T) {
			a, b := pair(t, "good")
			a.dir.table.free(one)
			c.prepare(a, b)
			_, _, err := a.Adopt(heal.Direct(t.Context()), []Name{one}, chunkSize, c.compare)
			testutil.Must(t, err)
			a.wantSums(t, c.sums)
		})
	}
}

func TestChosenBackendLosesOnlyTheSumsOfReplacedBlobs(t *testing.T) {
	for name, c := range map[string]struct {
		prepare  func(*replica)
		replaced bool
	}{
		"replaced":       {func(a *replica) { a.distrustSums(t); overwrite(t, a.path(), "from tape") }, true},
		"flipped":        {func(a *replica) { a.distrustSums(t); overwrite(t, a.path(), "evil") }, false},
		"confirmed sums": {func(a *replica) { overwrite(t, a.path(), "from tape") }, false},
		"known damage":   {func(a *replica) { a.lose(t); a.distrustSums(t); overwrite(t, a.path(), "ev") }, false},
	} {
		t.Run(name, func(t *testing.T) {
			a, _ := pair(t, "good")
			c.prepare(a)
			listed, sums := "good", "good"
			if c.replaced {
				listed, sums = "from tape", ""
			}
			page, err := a.Digests(t.Context(), sumkeeper.BlobDigest{}, storage.MaxTID)
			if testutil.Must(t, err); page.Blobs[0].Sum != sumsOf(listed).listed() || page.Blobs[0].Unsummed != c.replaced {
				t.Errorf("the blob is listed as %+v", page.Blobs[0])
			}
			testutil.Must(t, a.AcceptReplaced(t.Context()))
			a.wantSums(t, sums)
		})
	}
}

func TestSumsThatABlobFailsAreNotConfirmed(t *testing.T) {
	a, _ := pair(t, "good")
	a.lose(t)
	a.distrustSums(t)
	if testutil.Must(t, a.Confirm(t.Context())); !a.dir.table.get(one).is(unconfirmed) {
		t.Error("a backup could now overwrite a converted blob")
	}
}

func TestSumsThatCannotBeMarkedAsUnconfirmedAreRemoved(t *testing.T) {
	a, _ := pair(t, "good")
	a.reopen(t, func() {
		table := a.dir.table.path()
		obstacle := table + tableTempSuffix // of the copy that a linked table needs
		testutil.Must(t, errors.Join(os.Link(table, table+".link"), os.MkdirAll(filepath.Join(obstacle, "x"), 0o700)))
		testutil.Must(t, errors.Join(Distrust(t.Context(), a.opts.DataFile, "", false), os.RemoveAll(obstacle)))
	})
	a.wantSums(t, "")
}

func TestDamagedEntryDoesNotBecomeValidWhenItIsMarked(t *testing.T) {
	a, _ := pair(t, "good")
	entry := encode(one, sumsOf("good"))[0]
	entry[27]++ // the size
	_, err := a.dir.table.f.Load().WriteAt(entry[:], entry.bucket(0))
	testutil.Must(t, err)
	a.reopen(t, func() { testutil.Must(t, Distrust(t.Context(), a.opts.DataFile, "", false)) })
	a.wantSums(t, "")
}

func TestFailedCopyOfTheTableDoesNotReplaceIt(t *testing.T) {
	a, _ := pair(t, "good")
	table := a.dir.table
	table.mu.Lock()
	err := table.copyLocked(table.f.Load(), -1) // no file can have that size
	table.mu.Unlock()
	if a.reopen(t, func() {}); err == nil {
		t.Error("the failure is not reported")
	}
	a.wantSums(t, "good")
}
